package ladder

import (
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/wire"
)

// A message that was accepted must also fit at each later step, or it could not be retried or moved.
func TestEachLaterStepAllowsLargerHeaders(t *testing.T) {
	t.Parallel()
	p, sender := recordedPublisher(t, Config{})
	sender.peer.FrameSize = 1 << 15
	ctx := t.Context()
	moveTo := func(target wire.Target) func(*amqp.Delivery) *outgoing {
		return func(d *amqp.Delivery) *outgoing {
			return p.builder.rebuildForOperator(ctx, wire.Republished{Delivery: d, Target: target, Destination: "work"})
		}
	}
	// limit returns the smallest size of a header that is refused.
	limit := func(build func(*amqp.Delivery) *outgoing) (size int) {
		for ; size <= sender.peer.FrameSize; size += 64 {
			d := &amqp.Delivery{MessageId: "m", Headers: amqp.Table{"large": strings.Repeat("x", size)}}
			if err := p.send(ctx, build(d)); err != nil {
				require.ErrorContains(t, err, "do not fit into a frame")
				break
			}
		}
		return size
	}
	publish := limit(func(d *amqp.Delivery) *outgoing {
		return p.builder.build(ctx, Message{Destination: "work", Publishing: wire.PublishingOf(d)}, nil)
	})
	retry := limit(func(d *amqp.Delivery) *outgoing { return p.builder.rebuild(ctx, d, "work", time.Now(), amqp.Table{}) })
	failure := limit(func(d *amqp.Delivery) *outgoing { return p.builder.rebuildForQueue(ctx, d, "work.failed", nil) })
	moved := limit(moveTo(wire.ThroughLadder))
	assert.IsIncreasing(t, []int{publish + maxReasonBytes, retry, moved, limit(moveTo(wire.ToStopped)), sender.peer.FrameSize})
	assert.Greater(t, failure, moved)
}

func TestSmallFramesTakeMessagesAndShortenReasons(t *testing.T) {
	t.Parallel()
	p, sender := recordedPublisher(t, Config{})
	sender.peer.FrameSize = 4096
	require.NoError(t, p.PublishDelayed(t.Context(), "work", 7*time.Second, amqp.Publishing{}))

	d := &amqp.Delivery{Headers: amqp.Table{"large": strings.Repeat("x", 3500)}}
	failure := amqp.Table{HeaderFailureReason: strings.Repeat("x", maxReasonBytes)}
	require.NoError(t, p.send(t.Context(), p.builder.rebuildForQueue(t.Context(), d, "work.failed", failure)))
	assert.Len(t, sender.last().Publishing.Headers[HeaderFailureReason], 256)
}
