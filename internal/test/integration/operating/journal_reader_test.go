package operating_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

// writeNotes writes batches, each with a note for the message "writer-number", and padding.
func (s *site) writeNotes(writer string, batches, padding int) {
	s.Helper()
	s.do(func(ch *amqp.Channel) error {
		require.NoError(s, ch.Confirm(false))
		var last *amqp.DeferredConfirmation
		for i := 1; i <= batches; i++ {
			body := fmt.Sprintf(`{"journal":1,"writer":%q,"number":%d,"time":%d,"padding":%q}`+"\n"+`{"kind":"failed","time":%[3]d,"id":"%[1]s-%[2]d"}`+"\n",
				writer, i, time.Now().UnixMilli(), strings.Repeat("x", padding))
			var err error
			last, err = ch.PublishWithDeferredConfirm(s.ladder.JournalStream(), "", false, false, amqp.Publishing{Body: []byte(body)})
			require.NoError(s, err)
			if padding > 0 {
				last.Wait() // each is a chunk of its own
			}
		}
		_, err := last.WaitContext(fixture.Unhurried(s))
		return err
	})
}

func TestJournalReaderFollowsItsStream(t *testing.T) {
	t.Parallel()
	s, ctx := newSite(t, brokertest.For(t).Broker, journalled, withoutAPI), fixture.Unhurried(t)
	require.NoError(t, s.operator.Declare(ctx))
	r := s.operator.JournalReader(time.Time{})
	read := func() *ops.Journal {
		j, err := r.Read(ctx)
		require.NoError(t, err)
		return j
	}
	assert.Empty(t, messagesIn(read()))

	// The first answer has all that was confirmed, although the last chunk has many messages.
	s.writeNotes("a", 1000, 0)
	first := read()
	assert.Len(t, messagesIn(first), 1000)
	s.writeNotes("b", 2, 0)
	s.publish(s.ladder.JournalStream(), "", amqp.Publishing{Body: []byte("not a batch")})
	assert.Equal(t, []string{"a-1000", "b-1", "b-2"}, messagesIn(read())[999:])
	assert.Equal(t, 1, read().Skipped)
	assert.Len(t, messagesIn(first), 1000, "a journal never changes")

	later, err := s.operator.JournalReader(time.Now().Add(time.Hour)).Read(ctx)
	require.NoError(t, err)
	assert.Zero(t, later.Skipped, "it reads nothing")

	// Another stream has the same name, and more messages.
	s.deleteJournalStream()
	require.NoError(t, s.operator.Declare(ctx))
	s.writeNotes("c", 1100, 0)
	ids := messagesIn(read())
	assert.Len(t, ids, 1100)
	assert.Equal(t, "c-1", ids[0])

	s.deleteJournalStream()
	_, err = r.Read(ctx)
	assert.ErrorIs(t, err, ops.ErrNoJournal)
}

func TestJournalReaderForgetsWhatTheStreamHasDeleted(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, journalled)
	s.do(func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare(s.ladder.JournalStream(), true, false, false, false,
			amqp.Table{"x-queue-type": "stream", "x-max-length-bytes": 500_000, "x-stream-max-segment-size-bytes": 50_000})
		return err
	})
	require.NoError(t, s.operator.Declare(fixture.Unhurried(t)), "a stream with other arguments is accepted")
	s.writeNotes("old", 40, 10_000)
	r := s.operator.JournalReader(time.Time{})
	awaitJournal(t, r, func(c *assert.CollectT, j *ops.Journal) { assert.Len(c, messagesIn(j), 40) })
	assert.Zero(t, s.journal().From)
	s.writeNotes("new", 30, 10_000)
	awaitJournal(t, r, func(c *assert.CollectT, j *ops.Journal) {
		ids := messagesIn(j)
		assert.False(c, slices.Contains(ids, "old-1"))
		assert.NotZero(c, j.From)
		assert.Subset(c, ids, []string{"old-40", "new-30"})
		assert.Equal(c, messagesIn(s.journal()), ids, "a new reader sees the same")
	})
}
