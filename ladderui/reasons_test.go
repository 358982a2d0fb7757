package ladderui_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// retryNote returns the note of a message that has failed, and waits for a retry.
func retryNote(queue, reason string, id int, at time.Time) journal.Note {
	return journal.Note{
		Kind: journal.Retried, Time: at.UnixMilli(), Next: time.Now().Add(20 * time.Minute).UnixMilli(),
		Queue: queue, ID: fmt.Sprint("id-", id), Attempt: 1, Reason: reason,
	}
}

// content returns a page without its navigation.
func (s *site) content(path string) string {
	s.Helper()
	_, page := s.ask(http.MethodGet, path, nil)
	_, content, _ := strings.Cut(page, "<main")
	return content
}

func TestValuesThatTheReasonShowsAreLeftOut(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.withJournal()
	require.NoError(t, s.operator.Declare(testwait.Context(t), ops.ConsumerObjects{Queue: "hooks"}))
	reason := func(i int) string { return fmt.Sprintf("customer c%d: not an int64", i%2) }
	s.store("hooks", 6, func(i int, m *amqp.Publishing) { m.Headers[ladder.HeaderFailureReason] = reason(i) })
	s.note(6, func(i int) journal.Note { return retryNote("hooks", reason(i), i, time.Now()) })
	s.reasons("customer …: not an int64 c0 6 c1 6 hooks 6 6")
	group := found(s.content("failed"), `href="(messages\?group=[^"]+)"`)[0]
	for _, path := range []string{"retrying", "failed", group} {
		assert.Equal(t, []string{"c0", "c1"}, found(s.content(path), `search=\w+">(\w+)</a> <b>`), path)
	}
}
