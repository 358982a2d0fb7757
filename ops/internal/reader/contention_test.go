package reader

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// In a classic queue, a colleague's consumer disappears before its messages are back.
func TestAwaitOthersWaitsUntilTheirMessagesAreBack(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const messages = 1000
		q := &fakeQueue{kind: classic, otherConsumers: 1}
		for range messages {
			q.publish(fakeMessage{})
		}
		held := q.take(messages)
		r := &Reader{Session: q.open(t), Queue: "failed", MaxWait: ContentionTimeout}
		go func() {
			time.Sleep(time.Second - time.Millisecond)
			q.update(func() { q.otherConsumers = 0 })
			for chunk := range slices.Chunk(held, maxOrderedNack) {
				time.Sleep(30 * time.Millisecond)
				q.update(func() {
					for _, m := range chunk {
						q.requeue(m)
					}
				})
			}
		}()
		require.NoError(t, r.AwaitOthers(t.Context()))
		assert.Equal(t, messages, r.expectedLength)
		assert.False(t, r.Incomplete())
	})
}
