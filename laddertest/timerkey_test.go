package laddertest_test

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/laddertest"
)

const timerKey = "ann@example.com"

// asRelay returns the option with which a relay publishes to an exchange, or to destinations for "".
func asRelay(exchange string) ladder.PublishOption {
	return inside.Of(new(ladder.Ladder)).SplitDestinations(func(destination string) (string, string) { return exchange, destination })
}

func timerMessage() amqp.Publishing {
	return amqp.Publishing{Headers: amqp.Table{ladder.HeaderTimerKey: timerKey}}
}

func quietConfig(queue string) ladder.ConsumerConfig {
	return ladder.ConsumerConfig{
		Queue:        queue,
		Destinations: []string{queue},
		Retry:        ladder.FixedSteps{time.Second},
		Connection:   &ladder.Connection{Logger: slog.New(slog.DiscardHandler)},
	}
}

func TestTimerKeyStaysWithItsMessageButNotWithCopies(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		var keys []string
		b.Consume(quietConfig("work"), func(_ context.Context, d *ladder.Delivery) error {
			keys = append(keys, d.TimerKey)
			assert.NotContains(t, fmt.Sprint(d.Headers, d.Publishing()), timerKey)
			return errDown
		})
		require.NoError(t, b.Publisher().Publish(t.Context(), "work", timerMessage(), asRelay("")))
		b.Drain()
		assert.Equal(t, []string{timerKey, timerKey}, keys)
		require.Len(t, b.Failed("work"), 1)
		assert.Equal(t, timerKey, b.Failed("work")[0].TimerKey)
		assert.NotContains(t, fmt.Sprint(b.Failed("work")[0].Publishing()), timerKey)
		for _, p := range b.Published() {
			assert.Equal(t, timerKey, p.TimerKey)
		}
	})
}

func TestOnlyRelaysSendATimerKeyAndNeverToAnExchange(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		require.NoError(t, b.Publisher().Publish(t.Context(), "work", timerMessage()))
		require.NoError(t, b.Publisher().Publish(t.Context(), "work", timerMessage(), asRelay("events")))
		assert.NotContains(t, fmt.Sprint(b.Published()), timerKey)
	})
}

func TestTimerKeyMakesNoMessageTooLarge(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		msg := timerMessage()
		size := 128 << 10
		for ; size > 0; size -= 10 {
			msg.Headers["padding"] = strings.Repeat("x", size)
			if b.Publisher().Publish(t.Context(), "work", msg) == nil {
				break
			}
		}
		require.NoError(t, b.Publisher().Publish(t.Context(), "work", msg, asRelay("")))
		assert.Empty(t, b.Published()[1].TimerKey)
	})
}

func TestTimerKeyGivesNoMessageTooManyHeaders(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		msg := timerMessage()
		for i := range wire.MaxHeaders {
			msg.Headers[strconv.Itoa(i)] = nil
		}
		require.NoError(t, b.Publisher().Publish(t.Context(), "work", msg, asRelay("")))
		assert.Empty(t, b.Published()[0].TimerKey, "a retry needs the room")
	})
}

func TestDeferredMessageKeepsItsTimerKey(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		config := quietConfig("work")
		config.Key = sameKey
		var keys []string
		b.Consume(config, func(_ context.Context, d *ladder.Delivery) error {
			if keys = append(keys, d.TimerKey); len(keys) == 1 {
				return ladder.UnavailableFor(errDown, time.Minute)
			}
			return nil
		})
		for range 2 {
			require.NoError(t, b.Publisher().Publish(t.Context(), "work", timerMessage(), asRelay("")))
		}
		b.Drain()
		assert.Equal(t, []string{timerKey, timerKey, timerKey}, keys)
	})
}
