package laddertest_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// During an outage, the handler answers some messages without calling its provider.
func TestOnlyASuccessIsEvidenceAgainstAFailingMessage(t *testing.T) {
	t.Parallel()
	const outage, good = 3 * time.Hour, 20
	oneKey := func(*ladder.Delivery) string { return "acme" }
	for _, key := range []func(*ladder.Delivery) string{nil, oneKey} {
		for _, answer := range []error{ladder.RetryAfter(outage), ladder.Permanent(errors.New("invalid")), errors.New("no such user")} {
			t.Run(fmt.Sprint(key != nil, " ", answer), func(t *testing.T) {
				t.Parallel()
				run(t, func(t *testing.T, b *laddertest.Broker) {
					t.Helper()
					recovery := time.Now().Add(outage)
					var sent int
					config := ladder.ConsumerConfig{Queue: "work", Destinations: []string{"work"}, Key: key, Connection: quietConnection()}
					b.Consume(config, func(_ context.Context, d *ladder.Delivery) error {
						isDown := time.Now().Before(recovery)
						switch {
						case isDown && string(d.Body) == "other":
							return answer
						case isDown:
							return ladder.Unavailable(errDown)
						case string(d.Body) == "good":
							sent++
						}
						return nil
					})
					for range good {
						publish(t, b, "work", 0, "good")
					}
					for delay := time.Duration(0); delay < outage; delay += time.Minute {
						publish(t, b, "work", delay, "other")
					}
					b.Drain()
					assert.Equal(t, good, sent)
				})
			})
		}
	}
}

func TestResultWithoutASuccessStillEndsTheHoldingBack(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		recovery := time.Now().Add(10 * time.Minute)
		events := new(provider)
		config := ladder.ConsumerConfig{Queue: "work", Destinations: []string{"work"}, Connection: quietConnection()}
		config.Connection.Observer = events
		b.Consume(config, func(context.Context, *ladder.Delivery) error {
			if time.Now().Before(recovery) {
				return ladder.Unavailable(errDown)
			}
			return ladder.RetryAfter(time.Minute)
		})
		publishEvery(t, b, 10, 0)
		b.Advance(11 * time.Minute)
		assert.Len(t, events.holds, 2, "one beginning and one end")
	})
}
