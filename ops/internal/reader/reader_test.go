package reader

import (
	"strconv"
	"testing"
	"testing/synctest"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/protocol"
)

// newQuietQueue returns a queue that only the reader uses.
func newQuietQueue(kind queueKind) *fakeQueue {
	return &fakeQueue{kind: kind, onDeliver: func(*fakeMessage) {}, onEmpty: func() {}}
}

// replayAll reads a queue, and replays the messages whose serial keeps does not name. It checks
// that the caller gets each message once.
func replayAll(t *testing.T, q *fakeQueue, keeps func(serial int) bool) {
	t.Helper()
	r := &Reader{Session: q.open(t), Queue: "failed", MaxWait: ContentionTimeout, IsClassic: q.kind.isClassic}
	got := map[int]bool{}
	kept := 0
	require.NoError(t, r.AwaitOthers(t.Context()))
	require.NoError(t, r.Batches(t.Context(), func(batch []amqp.Delivery) error {
		for _, raw := range batch {
			serial, _ := strconv.Atoi(raw.AppId)
			require.False(t, got[serial], "message %d came twice", serial)
			got[serial] = true
			if keeps(serial) {
				r.Keep(raw)
				kept++
				continue
			}
			r.MarkRepublished(raw)
			require.NoError(t, raw.Ack(false))
		}
		return nil
	}))
	_, err := r.RequeueAndWait(t.Context())
	require.NoError(t, err)
	synctest.Wait()
	assert.Len(t, got, q.published)
	assert.Len(t, q.ready, kept)
	assert.Empty(t, q.unacked)
}

// maxMerges is the most consumer tags that a nack for a classic queue should have in these tests.
const maxMerges = 8

func keepsAll(int) bool { return true }

func TestOnlyAClassicQueueGetsItsMessagesBackWithOneNack(t *testing.T) {
	t.Parallel()
	const messages = 4000
	for _, kind := range []queueKind{classic, quorumOf310} {
		synctest.Test(t, func(t *testing.T) {
			q := newQuietQueue(kind)
			for range messages {
				q.publish(fakeMessage{})
			}
			replayAll(t, q, keepsAll)
			if kind == classic {
				assert.Equal(t, 1, q.received[protocol.BasicNack])
				assert.LessOrEqual(t, q.merges, maxMerges)
			} else {
				assert.Greater(t, q.received[protocol.BasicNack], messages/maxOrderedNack)
			}
		})
	}
}

func TestTwinsAreReadAgainAfterOneNack(t *testing.T) {
	t.Parallel()
	const messages = 4000
	never := func(int) bool { return false }
	tenth := func(serial int) bool { return serial%10 == 5 }
	for name, test := range map[string]struct {
		differs, keeps func(serial int) bool
		maxNacks       int
	}{
		"alone":                      {never, never, 1},
		"among other replayed ones":  {tenth, never, 1},
		"among kept ones":            {tenth, tenth, 2},
		"some of the twins are kept": {never, tenth, messages},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				q := newQuietQueue(classic)
				for serial := 1; serial <= messages; serial++ {
					m := fakeMessage{id: "twin", priority: 1}
					if test.differs(serial) {
						m.id = strconv.Itoa(serial)
					}
					q.publish(m)
				}
				replayAll(t, q, test.keeps)
				assert.LessOrEqual(t, q.received[protocol.BasicNack], test.maxNacks)
				assert.LessOrEqual(t, q.merges, test.maxNacks*maxMerges)
			})
		})
	}
}

func TestReaderSubscribesOnlyOnceBesideASingleActiveConsumer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		q := newQuietQueue(classic)
		q.singleActive = true
		q.otherConsumers = 1
		for range 100 {
			q.publish(fakeMessage{})
		}
		replayAll(t, q, keepsAll)
		assert.Equal(t, 1, q.received[protocol.BasicConsume])
	})
}
