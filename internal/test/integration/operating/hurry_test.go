package operating_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops"
)

// During the probe, the consumer can defer some of the 80 messages again for a few seconds, so the
// ladder needs a short unit.
func TestReplayNowEndsTheHoldOfAKey(t *testing.T) {
	t.Parallel()
	const messages, levels = 80, 12
	s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: levels})
	brokertest.UseLevels(t, s.url)
	var isBack atomic.Bool
	var got fixture.Arrivals
	config := ladder.ConsumerConfig{
		Connection: fixture.Patient(s.url),
		Queue:      "hooks",
		Key:        func(*ladder.Delivery) string { return "acme" },
	}
	stop := fixture.Start(t, s.ladder, config, func(_ context.Context, d *ladder.Delivery) error {
		if !isBack.Load() {
			return ladder.UnavailableFor(fixture.ErrTest, time.Hour)
		}
		got.Add(d, "hooks")
		return nil
	})
	s.put("hooks", 1, numbered)
	s.waitForDepth(s.ladder.Level(levels-1), 1)
	s.put("hooks", messages-1, func(i int) amqp.Publishing { return numbered(i + 1) })
	s.waitForDepth(s.ladder.Level(levels-1), messages)

	isBack.Store(true)
	ctx := fixture.Unhurried(t)
	s.does(messages)(s.operator.StopDelayed(ctx, ops.ScanConfig{}, ops.Filter{Key: new("acme")}.Delayed))
	began := time.Now()
	s.does(messages)(s.operator.ReplayStopped(ctx, ops.ReplayStoppedConfig{Now: true}, nil))
	got.WaitFor(t, messages)
	t.Logf("all messages were handled %v after the replay began", time.Since(began).Round(time.Millisecond))
	require.NoError(t, stop())

	assert.Len(t, got.List(), messages)
	for _, d := range got.List() {
		attempt := 1
		if d.MessageId == "0" { // the failure that begins an outage counts
			attempt = 2
		}
		assert.Equal(t, attempt, d.Attempt, "message %s", d.MessageId)
		assert.NotContains(t, d.Headers, wire.HeaderPass, "message %s", d.MessageId)
	}
}
