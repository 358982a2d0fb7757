//nolint:thelper // they are tests
package laddertest_test

import (
	"strconv"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// This file tests how the outage of a customer key uses the attempts of its messages.

// linearPolicy is a user's own policy. It allows four attempts, with delays of 1, 2 and 3 steps.
type linearPolicy struct{ step time.Duration }

func (p linearPolicy) Next(attempt int, _ error) (time.Duration, bool) {
	return time.Duration(attempt) * p.step, attempt < 4
}

var webhookSteps = ladder.FixedSteps{5 * time.Second, 5 * time.Minute, 30 * time.Minute, 2 * time.Hour, 5 * time.Hour, 10 * time.Hour, 10 * time.Hour}

// newKey gives each delivery a new key, so that the consumer knows as little as a replica that has
// just started.
func newKey(d *ladder.Delivery) string { return strconv.FormatUint(d.DeliveryTag, 10) }

func TestOutageCostsAMessageOneAttempt(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		w := newWebhooks(b, ladder.ConsumerConfig{Retry: ladder.FixedSteps{time.Second}}, time.Hour)
		w.send("ann", 1)
		for range 100 { // says nothing about the other key
			w.send("healthy", 1)
			b.Advance(time.Second)
		}
		b.Drain()
		require.Len(t, w.handled["ann"], 1)
		assert.Equal(t, 2, w.handled["ann"][0].attempt)
	})
}

func TestOutageOfAKeyKeepsNoRetry(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		w := newWebhooks(b, ladder.ConsumerConfig{Retry: ladder.NoRetry{}}, time.Hour)
		w.send("ann", 1)
		b.Drain()
		assert.Equal(t, 1, w.calls)
		assert.Len(t, b.Failed("work"), 1)
	})
}

func TestBadMessageOfAWorkingKeyUsesItsAttempts(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		w := newWebhooks(b, ladder.ConsumerConfig{}, 0)
		b.Enqueue("work", amqp.Publishing{MessageId: "bad", Body: []byte("ann")})
		for range 2 * 700 {
			b.Advance(time.Second / 2)
			w.send("ann", 1)
		}
		assert.Len(t, b.Failed("work"), 1)
		assert.Len(t, w.deliveries["bad"], 10)
	})
}

func TestSparedMessageFailsInTheEnd(t *testing.T) {
	t.Parallel()
	for maxAge, want := range map[time.Duration]time.Duration{0: 24 * time.Hour, time.Hour: time.Hour} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			w := newWebhooks(b, ladder.ConsumerConfig{Key: newKey, MaxAge: maxAge}, 0)
			b.Enqueue("work", amqp.Publishing{MessageId: "bad"})
			b.Advance(want - time.Second)
			assert.Empty(t, b.Failed("work"))
			assert.Less(t, w.calls, 20+int(want/(149*time.Second)))
			assert.Greater(t, w.calls, int(want/(5*time.Minute)))
			b.Advance(20 * time.Minute)
			assert.Len(t, b.Failed("work"), 1)
		})
	}
}

// hourlyPolicy is a user's policy that embeds one of ours.
type hourlyPolicy struct{ ladder.ExponentialBackoff }

func (hourlyPolicy) Next(attempt int, _ error) (time.Duration, bool) { return time.Hour, attempt < 30 }

// strictPolicy panics at the second attempt.
type strictPolicy struct{}

func (strictPolicy) Next(attempt int, _ error) (time.Duration, bool) {
	return []time.Duration{time.Hour}[attempt-1], true
}

func TestOutageOfAKeyKeepsLongRetryDelays(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		policy         ladder.RetryPolicy
		calls, attempt int
		failsAfter     time.Duration
	}{
		"steps":                 {webhookSteps, 8, 8, 27*time.Hour + 35*time.Minute + 5*time.Second},
		"backoff":               {&ladder.ExponentialBackoff{Initial: time.Hour, Max: 24 * time.Hour, Jitter: -1, MaxAttempts: 6}, 6, 6, 31 * time.Hour},
		"embedded":              {hourlyPolicy{}, 30, 30, 29 * time.Hour},
		"steps that end early":  {ladder.FixedSteps{time.Minute, 6 * time.Hour}, 6, 3, 24*time.Hour + time.Minute},
		"own policy ends early": {linearPolicy{time.Hour}, 10, 4, 24 * time.Hour},
		"own policy panics":     {strictPolicy{}, 2, 2, time.Hour},
	} {
		for _, key := range []func(*ladder.Delivery) string{keyInBody, newKey} {
			run(t, func(t *testing.T, b *laddertest.Broker) {
				w := newWebhooks(b, ladder.ConsumerConfig{Key: key, Retry: c.policy}, 0)
				b.Enqueue("work", amqp.Publishing{MessageId: "bad"})
				b.Drain()
				require.Len(t, b.Failed("work"), 1, name)
				assert.Equal(t, c.calls, w.calls, name)
				assert.Equal(t, c.attempt, b.Failed("work")[0].Attempt, name)
				assert.Equal(t, c.failsAfter, time.Since(w.start), name)
			})
		}
	}
}

func TestOutageOfAKeyOutlastsShortRetryDelays(t *testing.T) {
	t.Parallel()
	const outage = 6 * time.Hour
	for _, c := range []struct {
		policy  ladder.RetryPolicy
		attempt int
	}{
		{nil, 2},
		{&ladder.ExponentialBackoff{MaxAttempts: -1, Max: 10 * time.Minute}, 2},
		{&ladder.FixedSteps{time.Second, 10 * time.Minute}, 2},
		{linearPolicy{time.Second}, 4},
	} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			w := newWebhooks(b, ladder.ConsumerConfig{Key: newKey, Retry: c.policy}, outage)
			w.send("ann", 1)
			b.Advance(outage + 5*time.Minute)
			require.Len(t, w.handled["ann"], 1, "%v", c.policy)
			assert.Equal(t, c.attempt, w.handled["ann"][0].attempt, "%v", c.policy)
			assert.Less(t, w.calls, 200, "%v", c.policy)
		})
	}
}

// The messages of newKey are postponed, and those of keyInBody are deferred.
func TestMessagesReturnBeforeTheyAreTooOld(t *testing.T) {
	t.Parallel()
	const outage, maxAge = 30 * time.Minute, 2 * time.Minute
	for _, key := range []func(*ladder.Delivery) string{keyInBody, newKey} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			w := newWebhooks(b, ladder.ConsumerConfig{Key: key, MaxAge: maxAge}, outage)
			for time.Since(w.start) < outage {
				b.Enqueue("work", amqp.Publishing{Body: []byte("ann"), Timestamp: time.Now()})
				b.Advance(5 * time.Second)
			}
			b.Drain()
			require.NotEmpty(t, b.Failed("work"))
			for _, d := range b.Failed("work") {
				deadline := d.FirstDue.Add(maxAge).Sub(w.start)
				assert.Less(t, deadline, outage+35*time.Second, "the next probe has ended the hold by then")
			}
		})
	}
}
