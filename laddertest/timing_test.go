package laddertest_test

import (
	"bytes"
	"context"
	"log/slog"
	"math"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

func TestHangingHandlerIsLoggedOnce(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		timeout, takes time.Duration
		lines          int
	}{
		"ignores its context":         {time.Second, time.Hour, 1},
		"cleans up after its timeout": {time.Second, 10 * time.Second, 0},
		"long job within its timeout": {2 * time.Hour, time.Hour, 0},
		"endless timeout":             {math.MaxInt64, time.Hour, 0},
		"no timeout":                  {0, 4 * time.Minute, 0},
		"hangs without a timeout":     {0, time.Hour, 1},
	} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			t.Helper()
			var log bytes.Buffer
			b.Consume(ladder.ConsumerConfig{
				Connection: &ladder.Connection{Logger: slog.New(slog.NewTextHandler(&log, nil))},
				Queue:      "work", Destinations: []string{"work"}, HandlerTimeout: c.timeout,
			}, func(context.Context, *ladder.Delivery) error { time.Sleep(c.takes); return nil })
			require.NoError(t, b.Publisher().Publish(t.Context(), "work", amqp.Publishing{MessageId: "order-17"}))
			b.Advance(24 * time.Hour)
			for _, part := range []string{"\n", "handler is still running", "message_id=order-17"} {
				assert.Equal(t, c.lines, strings.Count(log.String(), part), name)
			}
		})
	}
}

func TestStallLogsFewLateMessages(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		p := consumeWith(b, ladder.ConsumerConfig{}, 0, nil)
		publishEvery(t, b, 641, 0)
		time.Sleep(time.Minute)
		b.Advance(time.Hour)
		assert.Equal(t, 6, p.logged("message is late"))
		assert.Equal(t, 1, p.logged("lines_omitted=635"))
	})
}
