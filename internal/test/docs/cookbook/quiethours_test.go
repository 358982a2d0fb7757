package cookbook

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"
	_ "time/tzdata"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// docs: begin

// quietHours calls next only between 8:00 and 21:00 in the customer's time zone.
func quietHours(next ladder.Handler) ladder.Handler {
	return func(ctx context.Context, d *ladder.Delivery) error {
		name, _ := d.Headers["zone"].(string) // such as "Europe/Berlin"
		zone, err := time.LoadLocation(name)
		if err != nil || name == "" {
			return ladder.Permanent(fmt.Errorf("unknown time zone %q", name))
		}
		now := time.Now().In(zone)
		year, month, day := now.Date()
		switch {
		case now.Hour() >= 21:
			day++
		case now.Hour() >= 8:
			return next(ctx, d)
		}
		morning := time.Date(year, month, day, 8, 0, 0, 0, zone)
		return ladder.RetryAfter(morning.Sub(now))
	}
}

// docs: end

// textAt publishes a message at a time in RFC 3339, and returns the calls of the inner handler and
// the failed messages. The handler's first calls return the given results.
func textAt(t *testing.T, at, zone string, config ladder.ConsumerConfig, results ...error) (calls []string, failed []*ladder.Delivery) {
	t.Helper()
	start, err := time.Parse(time.RFC3339, at)
	require.NoError(t, err)
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		time.Sleep(time.Until(start))
		config.Queue = "texts"
		b.Consume(config, quietHours(func(_ context.Context, d *ladder.Delivery) error {
			location, err := time.LoadLocation(zone)
			require.NoError(t, err)
			calls = append(calls, fmt.Sprintf("%s attempt %d", time.Now().In(location).Format(time.RFC3339), d.Attempt))
			if len(calls) <= len(results) {
				return results[len(calls)-1]
			}
			return nil
		}))
		b.Enqueue("texts", amqp.Publishing{Headers: amqp.Table{"zone": zone}})
		b.Drain()
		failed = b.Failed("texts")
	})
	return calls, failed
}

func TestQuietHoursEndAtEightInTheCustomersZone(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ zone, published, handled string }{
		"by day":            {"Europe/Berlin", "2027-01-08T20:59:59+01:00", "2027-01-08T20:59:59+01:00"},
		"end of the year":   {"Europe/Berlin", "2027-12-31T21:00:00+01:00", "2028-01-01T08:00:00+01:00"},
		"after midnight":    {"Asia/Kolkata", "2027-01-08T07:59:59+05:30", "2027-01-08T08:00:00+05:30"},
		"clocks go forward": {"Europe/Berlin", "2027-03-27T22:00:00+01:00", "2027-03-28T08:00:00+02:00"},
		"clocks go back":    {"America/New_York", "2027-11-06T22:00:00-04:00", "2027-11-07T08:00:00-05:00"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			calls, failed := textAt(t, c.published, c.zone, ladder.ConsumerConfig{Retry: ladder.NoRetry{}})
			assert.Equal(t, []string{c.handled + " attempt 1"}, calls)
			assert.Empty(t, failed)
		})
	}
}

func TestRetryWaitsForTheMorning(t *testing.T) {
	t.Parallel()
	config := ladder.ConsumerConfig{Retry: ladder.FixedSteps{time.Hour}}
	calls, failed := textAt(t, "2027-01-08T20:30:00Z", "UTC", config, errors.New("no answer"))
	assert.Equal(t, []string{"2027-01-08T20:30:00Z attempt 1", "2027-01-09T08:00:00Z attempt 2"}, calls)
	assert.Empty(t, failed)
}

func TestNightCountsTowardsMaxAge(t *testing.T) {
	t.Parallel()
	calls, failed := textAt(t, "2027-01-08T22:00:00Z", "UTC", ladder.ConsumerConfig{MaxAge: time.Hour})
	assert.Empty(t, calls)
	require.Len(t, failed, 1)
	assert.Contains(t, failed[0].Failure.Reason, "too old")
}

func TestMessageWithoutAZoneFails(t *testing.T) {
	t.Parallel()
	for _, zone := range []string{"", "Europe/Atlantis"} {
		calls, failed := textAt(t, "2027-01-08T12:00:00Z", zone, ladder.ConsumerConfig{})
		assert.Empty(t, calls)
		require.Len(t, failed, 1)
		assert.Contains(t, failed[0].Failure.Reason, "unknown time zone")
	}
}

func TestQuietHoursFailNoMessageInAnOutage(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		b.Consume(ladder.ConsumerConfig{Queue: "texts"}, quietHours(func(context.Context, *ladder.Delivery) error {
			return ladder.Unavailable(errors.New("the provider is down"))
		}))
		b.Enqueue("texts", amqp.Publishing{Headers: amqp.Table{"zone": "Asia/Tokyo"}}) // where it is 9:00
		for range 1800 {
			b.Enqueue("texts", amqp.Publishing{Headers: amqp.Table{"zone": "UTC"}})
			b.Advance(time.Second)
		}
		assert.Empty(t, b.Failed("texts"))
	})
}
