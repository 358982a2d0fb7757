package confirm

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/testmemory"
)

// A cancellingPath ends a context when its message is written.
type cancellingPath struct {
	toExchange
	cancel context.CancelFunc
}

func (p cancellingPath) Stamp(string) (string, amqp.Publishing) {
	p.cancel()
	return "", amqp.Publishing{}
}

// All messages get a slot while the channel opens, and the first write ends their context. A later
// write could overtake a message that was skipped.
func TestNothingIsWrittenAfterTheContextHasEnded(t *testing.T) {
	t.Parallel()
	for range 100 {
		synctest.Test(t, func(t *testing.T) {
			b := &remoteBroker{bytesPerSecond: 1e6}
			c := b.connect(t)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			for range 30 {
				go func() {
					_ = c.Send(ctx, &Message{Publishing: amqp.Publishing{Body: []byte("x")}, Path: cancellingPath{"x", cancel}, Setup: noSetup{}})
				}()
			}
			time.Sleep(time.Second)
			require.NoError(t, c.Close(t.Context()))
			require.EqualValues(t, 1, b.messages.Load())
		})
	}
}

// A heldPath holds up the write of its message, as a full socket does, until release is closed.
type heldPath struct {
	toExchange
	release <-chan struct{}
}

func (p heldPath) Stamp(string) (string, amqp.Publishing) {
	<-p.release
	return "", amqp.Publishing{}
}

func TestBodyIsCopiedOnlyWhenItsTurnComes(t *testing.T) { //nolint:paralleltest // it measures memory
	for _, size := range []int{60_000, 1 << 20} {
		synctest.Test(t, func(t *testing.T) {
			b := &remoteBroker{bytesPerSecond: 1e9}
			c := b.connect(t)
			release := make(chan struct{})
			body := make([]byte, size)
			send := func(ctx context.Context) error {
				return c.Send(ctx, &Message{Publishing: amqp.Publishing{Body: body}, Path: heldPath{"x", release}, Setup: noSetup{}})
			}
			before := testmemory.Live()
			ctx, cancel := context.WithCancel(t.Context())
			var sending sync.WaitGroup
			for range maxInFlight {
				sending.Go(func() { assert.ErrorIs(t, send(ctx), context.Canceled) })
			}
			time.Sleep(time.Second)
			assert.Less(t, testmemory.Live()-before, 8<<20, "with bodies of %d bytes", size)

			cancel()
			sending.Wait()
			close(release)
			body[0]++ // the race detector shows if the held write still reads the caller's body
			require.NoError(t, send(t.Context()), "the callers that gave up have freed their slots")
			require.NoError(t, c.Close(t.Context()))
			assert.EqualValues(t, 2, b.messages.Load(), "only the held message and the last one are written")
		})
	}
}
