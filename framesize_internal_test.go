package ladder

import (
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/wire"
)

// A message that was accepted must also fit at each later step, or it could not be retried or
// moved.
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

	withKeys := limit(func(d *amqp.Delivery) *outgoing {
		(&wire.Origin{Routed: true, RoutingKey: strings.Repeat("k", 250)}).AddTo(d.Headers)
		return moveTo(wire.ThroughLadder)(d)
	})
	assert.Less(t, withKeys, moved-2*250, "the key is in the origin and in BCC")
	forExchange := limit(func(d *amqp.Delivery) *outgoing {
		d.RoutingKey = strings.Repeat("k", 250)
		return p.builder.rebuildForOperator(ctx, wire.Republished{Delivery: d, Destination: entry.ExchangeAddress("shop")})
	})
	assert.Less(t, forExchange, moved-250, "the key will be in x-death")
}

func TestSmallFramesTakeMessagesAndShortenReasons(t *testing.T) {
	t.Parallel()
	p, sender := recordedPublisher(t, Config{})
	sender.peer.FrameSize = 4096
	require.NoError(t, p.PublishDelayed(t.Context(), "work", 7*time.Second, amqp.Publishing{}))

	d := &amqp.Delivery{Headers: amqp.Table{"large": strings.Repeat("x", 3500)}}
	failure := amqp.Table{HeaderFailureReason: strings.Repeat("x", maxReasonBytes)}
	for frameSize, reasonSize := range map[int]int{4096: 256, 0: maxReasonBytes} {
		sender.peer.FrameSize = frameSize
		require.NoError(t, p.send(t.Context(), p.builder.rebuildForQueue(t.Context(), d, "work.failed", failure)))
		assert.Len(t, sender.last().Publishing.Headers[HeaderFailureReason], reasonSize)
	}
}
