package ladderotel_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

const (
	consumed    = "messaging.client.consumed.messages"
	ofWork      = "messaging.destination.name=work}"
	holdingBack = "ladder.holding_back{" + ofWork
)

// consumeWork starts an observed consumer of the queue "work", and publishes n messages for it.
func consumeWork(t *testing.T, b *laddertest.Broker, o *telemetry, config ladder.ConsumerConfig, n int, handler ladder.Handler) {
	t.Helper()
	config.Queue, config.Destinations, config.Connection = "work", []string{"work"}, &ladder.Connection{Observer: o}
	b.Consume(config, o.Middleware(handler))
	p := b.PublisherWith(ladder.PublisherConfig{Connection: &ladder.Connection{}})
	for i := range n {
		require.NoError(t, p.PublishDelayed(t.Context(), "work", time.Duration(i+1)*time.Second, amqp.Publishing{}))
	}
}

func TestMetricsOfAnOutage(t *testing.T) {
	t.Parallel()
	l := newLadder(t, ladder.Config{})
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
		o, end, refused := newTelemetry(t, l), time.Now().Add(20*time.Minute), 0.0
		consumeWork(t, b, o, ladder.ConsumerConfig{Retry: ladder.FixedSteps{time.Minute}}, 10, func(context.Context, *ladder.Delivery) error {
			if time.Now().Before(end) {
				refused++
				return ladder.Unavailable(errTest)
			}
			return nil
		})
		b.Advance(15 * time.Minute)
		assert.Equal(t, map[string]float64{holdingBack: 1}, o.collect(t).of("ladder.holding_back"))

		b.Drain()
		require.Greater(t, refused, 30.0)
		assert.Equal(t, map[string]float64{
			holdingBack: 0,
			consumed + "{error.type=unavailable,ladder.outcome=retried," + ofWork:                       5,
			consumed + "{error.type=unavailable,ladder.outcome=retried,ladder.postponed=true," + ofWork: refused - 5,
			consumed + "{ladder.outcome=handled," + ofWork:                                              10,
			"messaging.process.duration{error.type=unavailable," + ofWork:                               refused,
			"messaging.process.duration{" + ofWork:                                                      10,
			"ladder.lateness{" + ofWork:                                                                 10, // each message once
		}, o.collect(t).of(""))
	})
}

// One message asks for later until it is too old, and the other one uses up its attempts.
func TestMetricsTellPostponedAndTooOldFromErrors(t *testing.T) {
	t.Parallel()
	l := newLadder(t, ladder.Config{})
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
		o, second := newTelemetry(t, l), time.Now().Add(2*time.Second)
		config := ladder.ConsumerConfig{Retry: ladder.FixedSteps{time.Second}, MaxAge: 150 * time.Second}
		consumeWork(t, b, o, config, 2, func(_ context.Context, d *ladder.Delivery) error {
			if d.FirstDue.Before(second) {
				return ladder.RetryAfter(time.Minute)
			}
			return errTest
		})
		b.Drain()
		s := o.collect(t)
		assert.Equal(t, map[string]float64{
			consumed + "{ladder.outcome=retried,ladder.postponed=true," + ofWork: 3,
			consumed + "{error.type=too_old,ladder.outcome=failed," + ofWork:     1,
			consumed + "{ladder.outcome=retried," + ofWork:                       1,
			consumed + "{ladder.outcome=failed," + ofWork:                        1,
			"messaging.process.duration{" + ofWork:                               3,
			"messaging.process.duration{error.type=error," + ofWork:              2,
		}, s.of("messaging."))
		assert.Zero(t, s["ladder.lateness{"+ofWork].sum, "the wait that a handler asks for is no lateness")
		assert.Len(t, o.spans.GetSpans(), 5)
	})
}

func TestRetryThatIsTooLateIsTooOldButHasADuration(t *testing.T) {
	t.Parallel()
	for _, err := range []error{errTest, ladder.Unavailable(errTest), ladder.RetryAfter(time.Hour)} {
		o := newTelemetry(t, newLadder(t, ladder.Config{}))
		o.Handled(t.Context(), ladder.HandleEvent{
			Queue:        "work",
			Outcome:      ladder.OutcomeFailed,
			RetryTooLate: true,
			Err:          fmt.Errorf("%w: %w", ladder.ErrTooOld, err),
		})
		assert.Equal(t, map[string]float64{
			consumed + "{error.type=too_old,ladder.outcome=failed," + ofWork: 1,
			"messaging.process.duration{error.type=too_old," + ofWork:        1,
		}, o.collect(t).of("messaging."), err)
	}
}

func TestHoldingBackIsCountedByQueue(t *testing.T) {
	t.Parallel()
	o := newTelemetry(t, newLadder(t, ladder.Config{}))
	o.HoldBackBegan(ladder.HoldBackEvent{Queue: "other"})
	for i, step := range []struct {
		report func(ladder.HoldBackEvent)
		want   float64
	}{
		{o.HoldBackBegan, 1},
		{o.HoldBackBegan, 2},
		{o.HoldBackEnded, 1},
		{o.HoldBackEnded, 0},
	} {
		step.report(ladder.HoldBackEvent{Queue: "work"})
		assert.Equal(t, map[string]float64{holdingBack: step.want, "ladder.holding_back{messaging.destination.name=other}": 1}, o.collect(t).of(""), i)
	}
}

func TestMetricsOfHeldKeys(t *testing.T) {
	t.Parallel()
	l := newLadder(t, ladder.Config{})
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
		const heldKeys = "ladder.held_keys{" + ofWork
		o, end := newTelemetry(t, l), time.Now().Add(time.Hour)
		config := ladder.ConsumerConfig{Key: func(d *ladder.Delivery) string { return []string{"ann", "bob"}[d.FirstDue.Second()%2] }}
		consumeWork(t, b, o, config, 10, func(context.Context, *ladder.Delivery) error {
			if time.Now().Before(end) {
				return ladder.UnavailableFor(errTest, time.Hour)
			}
			return nil
		})
		b.Advance(time.Minute)
		assert.Equal(t, map[string]float64{heldKeys: 2}, o.collect(t).of("ladder.held_keys"))

		b.Drain()
		s := o.collect(t)
		assert.Equal(t, map[string]float64{
			heldKeys: 0,
			consumed + "{error.type=unavailable,ladder.outcome=retried," + ofWork: 2,
			consumed + "{ladder.outcome=handled," + ofWork:                        10,
			"messaging.process.duration{error.type=unavailable," + ofWork:         2,
			"messaging.process.duration{" + ofWork:                                10,
			"ladder.lateness{" + ofWork:                                           10,
		}, s.of(""))
		assert.Less(t, s["ladder.lateness{"+ofWork].sum, 10.0, "a deferral is no lateness, except for rounding")
		assert.Len(t, o.spans.GetSpans(), 12)
	})
}
