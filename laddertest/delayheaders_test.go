package laddertest_test

import (
	"context"
	"maps"
	"strconv"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

const hourInMillis = 3_600_000

// virtualStart is where the virtual clock begins.
var virtualStart = time.Date(2000, time.January, 1, 0, 0, 0, 0, time.UTC)

// arrivalsAt consumes a queue with a destination of the same name, and records when each body arrives.
func arrivalsAt(t *testing.T, b *laddertest.Broker, queue string) map[string]time.Duration {
	t.Helper()
	arrivals := map[string]time.Duration{}
	b.Consume(ladder.ConsumerConfig{Queue: queue, Destinations: []string{queue}}, func(_ context.Context, d *ladder.Delivery) error {
		arrivals[string(d.Body)] = time.Since(virtualStart)
		assert.NotContains(t, d.Headers, "x-opt-delivery-time")
		assert.NotContains(t, d.Headers, "ladder-received-delay", "a positive x-delay has arrived")
		return nil
	})
	return arrivals
}

func TestHeadersDelayAMessage(t *testing.T) {
	t.Parallel()
	const plugin, native = "x-delay", "x-opt-delivery-time"
	inAnHour := virtualStart.Add(time.Hour)
	for name, c := range map[string]struct {
		headers amqp.Table
		delay   time.Duration
		at      time.Time
		want    time.Duration
	}{
		"int":                     {headers: amqp.Table{plugin: hourInMillis}, want: time.Hour},
		"int16":                   {headers: amqp.Table{plugin: int16(5000)}, want: 5 * time.Second},
		"float":                   {headers: amqp.Table{plugin: 3.6e6}, want: time.Hour},
		"text":                    {headers: amqp.Table{plugin: "3600000"}, want: time.Hour},
		"negated by the plugin":   {headers: amqp.Table{plugin: -hourInMillis}},
		"no number":               {headers: amqp.Table{plugin: []any{"soon"}}},
		"the call's delay wins":   {headers: amqp.Table{plugin: hourInMillis}, delay: time.Minute, want: time.Minute},
		"the call's time wins":    {headers: amqp.Table{plugin: hourInMillis}, at: virtualStart},
		"delivery time":           {headers: amqp.Table{native: inAnHour.UnixMilli()}, want: time.Hour},
		"delivery time as a time": {headers: amqp.Table{native: inAnHour}, want: time.Hour},
		"delivery time as text":   {headers: amqp.Table{native: strconv.FormatInt(inAnHour.UnixMilli(), 10)}, want: time.Hour},
		"delivery time is over":   {headers: amqp.Table{native: virtualStart.Add(-time.Hour).UnixMilli()}},
		"delivery time is zero":   {headers: amqp.Table{native: 0}},
		"delivery time is empty":  {headers: amqp.Table{native: ""}},
		"after the call's delay":  {headers: amqp.Table{native: inAnHour}, delay: time.Minute, want: time.Hour},
		"after the call's time":   {headers: amqp.Table{native: inAnHour}, at: virtualStart.Add(time.Minute), want: time.Hour},
		"before the call's delay": {headers: amqp.Table{native: inAnHour}, delay: 2 * time.Hour, want: 2 * time.Hour},
		"both headers":            {headers: amqp.Table{native: inAnHour, plugin: 2 * hourInMillis}, want: 2 * time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			run(t, func(t *testing.T, b *laddertest.Broker) {
				t.Helper()
				arrivals := arrivalsAt(t, b, "work")
				given := maps.Clone(c.headers)
				m := ladder.Message{Destination: "work", Delay: c.delay, At: c.at, Publishing: amqp.Publishing{Headers: given}}
				require.NoError(t, b.Publisher().PublishBatch(t.Context(), []ladder.Message{m}))
				b.Drain()
				assert.Equal(t, map[string]time.Duration{"": c.want}, arrivals)
				assert.Equal(t, c.headers, given)
			})
		})
	}
}

func TestErrorNamesTheHeaderWithTooLongADelay(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		for _, name := range []string{"x-delay", "x-opt-delivery-time"} {
			err := b.Publisher().Publish(t.Context(), "work", amqp.Publishing{Headers: amqp.Table{name: time.Now().UnixNano()}})
			require.ErrorIs(t, err, ladder.ErrDelayTooLong)
			assert.ErrorContains(t, err, "from the header "+name)
		}
	})
}

func TestDeliveryTimeInAnotherFormIsRefused(t *testing.T) {
	t.Parallel()
	const native = "x-opt-delivery-time"
	inAnHour := virtualStart.Add(time.Hour)
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		arrivals := arrivalsAt(t, b, "next")
		config := ladder.ConsumerConfig{Queue: "work", Retry: ladder.FixedSteps{time.Second}}
		b.Consume(config, func(ctx context.Context, d *ladder.Delivery) error {
			if d.Attempt == 1 {
				return errDown
			}
			assert.NoError(t, b.Publisher().Publish(ctx, "next", amqp.Publishing{Headers: d.Headers, Body: d.Body}))
			return b.Publisher().Publish(ctx, "next", d.Publishing())
		})
		forms := map[string]any{
			"seconds":          inAnHour.Unix(),
			"seconds as text":  strconv.FormatInt(inAnHour.Unix(), 10),
			"a delay":          int32(hourInMillis),
			"a date":           inAnHour.Format(time.RFC3339),
			"a date in digits": inAnHour.Format("200601021504"),
			"bytes":            []byte("soon"),
		}
		for form, value := range forms {
			msg := amqp.Publishing{Headers: amqp.Table{native: value}, Body: []byte(form)}
			for _, delay := range []time.Duration{0, time.Minute} {
				err := b.Publisher().PublishDelayed(t.Context(), "next", delay, msg)
				require.ErrorIs(t, err, ladder.ErrInvalidMessage, form)
				assert.Regexp(t, "header x-opt-delivery-time .+ milliseconds since 1970", err)
			}
			b.Enqueue("work", msg)
		}
		b.Drain()
		assert.Len(t, arrivals, len(forms), "a received message is retried and forwarded")
		assert.Empty(t, b.Failed("work"))
	})
}

func TestReceivedPluginHeaderDelaysNoCopy(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		arrivals := arrivalsAt(t, b, "next")
		config := ladder.ConsumerConfig{Queue: "work", Retry: ladder.FixedSteps{time.Second}}
		b.Consume(config, func(ctx context.Context, d *ladder.Delivery) error {
			if d.Attempt == 1 {
				return errDown
			}
			assert.Equal(t, int32(hourInMillis), d.Headers["x-delay"], "a retry keeps the header")
			changed := d.Publishing()
			changed.Headers["x-delay"] = int32(5000)
			for body, msg := range map[string]amqp.Publishing{"copy": d.Publishing(), "headers": {Headers: d.Headers}, "changed": changed} {
				msg.Body = []byte(body)
				assert.NoError(t, b.Publisher().Publish(ctx, "next", msg))
			}
			return nil
		})
		b.Enqueue("work", amqp.Publishing{Headers: amqp.Table{"x-delay": int32(hourInMillis)}})
		b.Drain()
		assert.Equal(t, map[string]time.Duration{"copy": time.Second, "headers": time.Second, "changed": 6 * time.Second}, arrivals)
	})
}
