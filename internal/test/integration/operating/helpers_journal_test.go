package operating_test

import (
	"slices"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// journalled is a small ladder with a journal.
var journalled = ladder.Config{Unit: 100 * time.Millisecond, Levels: 10, Journal: true}

// journal returns the journal as it is now.
func (s *site) journal() *ops.Journal {
	s.Helper()
	j, err := s.operator.JournalReader(time.Time{}).Read(fixture.Unhurried(s))
	require.NoError(s, err)
	return j
}

// awaitJournal reads a journal until it passes a check.
func awaitJournal(tb testing.TB, r *ops.JournalReader, check func(*assert.CollectT, *ops.Journal)) (j *ops.Journal) {
	tb.Helper()
	require.EventuallyWithT(tb, func(c *assert.CollectT) {
		var err error
		j, err = r.Read(tb.Context())
		require.NoError(c, err)
		check(c, j)
	}, testwait.Limit, 200*time.Millisecond)
	return j
}

// storyOf returns the kinds of the notes about a message.
func storyOf(j *ops.Journal, id string) (kinds []ops.NoteKind) {
	for n := range j.History(ops.Query{MessageIDs: []string{id}}) {
		kinds = append(kinds, n.Kind)
	}
	return kinds
}

func retriesIn(j *ops.Journal) []ops.Note { return slices.Collect(j.Retries(ops.Query{})) }

// withJournal returns a configuration with a journal.
func withJournal(config ladder.Config) ladder.Config {
	config.Journal = true
	return config
}

// journalFindings returns the code and the object of each finding.
func (s *site) journalFindings(o *ops.Operator) (all []string) {
	s.Helper()
	r, err := o.Survey(fixture.Unhurried(s))
	require.NoError(s, err)
	for _, f := range r.Findings {
		assert.Equal(s, ops.Warning, f.Severity, f)
		all = append(all, string(f.Code)+" of "+f.Object)
	}
	return all
}

func (s *site) deleteJournalStream() {
	s.Helper()
	s.do(func(ch *amqp.Channel) error {
		_, err := ch.QueueDelete(s.ladder.JournalStream(), false, false, false)
		return err
	})
}

func messagesIn(j *ops.Journal) (ids []string) {
	for n := range j.History(ops.Query{}) {
		ids = append(ids, n.MessageID)
	}
	return ids
}
