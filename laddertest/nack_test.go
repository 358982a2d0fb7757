//nolint:thelper // they are tests
package laddertest_test

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// consumeLogged consumes the destination "work" without retries, and returns the consumer's log.
func consumeLogged(b *laddertest.Broker, handler ladder.Handler) *strings.Builder {
	log := new(strings.Builder)
	b.Consume(ladder.ConsumerConfig{
		Connection:   &ladder.Connection{Logger: slog.New(slog.NewTextHandler(log, nil))},
		Queue:        "work",
		Destinations: []string{"work"},
		Retry:        ladder.NoRetry{},
	}, handler)
	return log
}

const lateNackLine = `^\S+ level=ERROR .*Nack or Reject after.*return an error.* queue=work destination=work message_id=id-17\n$`

var settlings = map[string]struct {
	settle func(d *ladder.Delivery) error
	nacks  bool
}{
	"Nack with requeue":   {func(d *ladder.Delivery) error { return d.Nack(false, true) }, true},
	"Nack":                {func(d *ladder.Delivery) error { return d.Nack(false, false) }, true},
	"Reject with requeue": {func(d *ladder.Delivery) error { return d.Reject(true) }, true},
	"Reject":              {func(d *ladder.Delivery) error { return d.Reject(false) }, true},
	"Ack":                 {func(d *ladder.Delivery) error { return d.Ack(false) }, false},
	"Ack of several":      {func(d *ladder.Delivery) error { return d.Ack(true) }, false},
	"Ack before a deferred Nack": {func(d *ladder.Delivery) error {
		defer func() { _ = d.Nack(false, true) }()
		return d.Ack(false)
	}, false},
	"Nack before a deferred Ack": {func(d *ladder.Delivery) error {
		defer func() { _ = d.Ack(false) }()
		return d.Nack(false, true)
	}, true},
	"Reject before a deferred Nack": {func(d *ladder.Delivery) error {
		defer func() { _ = d.Nack(false, true) }()
		return d.Reject(false)
	}, true},
	"Nack of a changed message": {func(d *ladder.Delivery) error {
		d.MessageId = "changed"
		return d.Nack(false, true)
	}, true},
}

func TestNackFailsTheMessageIfTheHandlerReturnsNil(t *testing.T) {
	t.Parallel()
	for name, c := range settlings {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			calls := 0
			b.Consume(ladder.ConsumerConfig{Queue: "work", Destinations: []string{"work"}}, func(_ context.Context, d *ladder.Delivery) error {
				calls++
				return c.settle(d)
			})
			publish(t, b, "work", 0, "17")
			b.Drain()
			assert.Equal(t, 1, calls, name)
			failed := b.Failed("work")
			if !c.nacks {
				assert.Empty(t, failed, name)
				return
			}
			require.Len(t, failed, 1, name)
			assert.Contains(t, failed[0].Failure.Reason, "called Nack or Reject, but returned nil", name)
		})
	}
}

func TestNackOfSeveralReturnsAnErrorAndKeepsItsMessage(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		consumeLogged(b, func(_ context.Context, d *ladder.Delivery) error {
			assert.ErrorIs(t, d.Nack(true, true), ladder.ErrSettledByRun)
			return nil
		})
		publish(t, b, "work", 0, "17")
		b.Drain()
		assert.Len(t, b.Failed("work"), 1)
	})
}

func TestErrorAfterAckOrNackIsRetried(t *testing.T) {
	t.Parallel()
	for name, c := range settlings {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			var attempts []int
			b.Consume(ladder.ConsumerConfig{Queue: "work", Destinations: []string{"work"}}, func(_ context.Context, d *ladder.Delivery) error {
				attempts = append(attempts, d.Attempt)
				if d.Attempt > 1 {
					return nil
				}
				assert.NoError(t, c.settle(d), name)
				return errDown
			})
			publish(t, b, "work", 0, "17")
			b.Drain()
			assert.Equal(t, []int{1, 2}, attempts, name)
			assert.Empty(t, b.Failed("work"), name)
		})
	}
}

// A Nack that races with the handler's return either keeps the message, or is reported.
func TestLateNackIsLogged(t *testing.T) {
	t.Parallel()
	for name, c := range settlings {
		for _, wait := range []time.Duration{0, time.Second} {
			run(t, func(t *testing.T, b *laddertest.Broker) {
				var work sync.WaitGroup
				var err error
				log := consumeLogged(b, func(_ context.Context, d *ladder.Delivery) error {
					work.Go(func() {
						time.Sleep(wait)
						err = c.settle(d)
					})
					return nil
				})
				publish(t, b, "work", 0, "17")
				b.Advance(time.Hour)
				work.Wait()
				switch kept := len(b.Failed("work")) > 0; {
				case kept:
					assert.True(t, c.nacks && wait == 0, name)
					assert.NoError(t, err, name)
				case c.nacks:
					assert.ErrorIs(t, err, ladder.ErrSettledByRun, name)
					assert.Regexp(t, lateNackLine, log.String(), name)
				default:
					assert.NoError(t, err, name)
					assert.Empty(t, log.String(), name)
				}
			})
		}
	}
}

func TestNackIsNotLoggedIfTheAttemptFails(t *testing.T) {
	t.Parallel()
	for _, fail := range []func() error{func() error { return errDown }, func() error { panic(errDown) }} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			var kept []*ladder.Delivery
			log := consumeLogged(b, func(_ context.Context, d *ladder.Delivery) error {
				if string(d.Body) == "at once" {
					_ = d.Nack(false, true)
				}
				kept = append(kept, d)
				return fail()
			})
			publish(t, b, "work", 0, "at once")
			publish(t, b, "work", 0, "later")
			b.Drain()
			for _, d := range kept {
				_ = d.Nack(false, true)
			}
			assert.Len(t, b.Failed("work"), 2)
			assert.NotContains(t, log.String(), "Nack or Reject")
		})
	}
}

func TestManyLateNacksLogFewLines(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		var kept []*ladder.Delivery
		log := consumeLogged(b, func(_ context.Context, d *ladder.Delivery) error {
			kept = append(kept, d)
			return nil
		})
		for range 100 {
			publish(t, b, "work", 0, "17")
		}
		b.Drain()
		for _, d := range kept {
			_ = d.Reject(true)
		}
		b.Advance(time.Hour)
		assert.Equal(t, 6, strings.Count(log.String(), "level=ERROR"))
		assert.Equal(t, 1, strings.Count(log.String(), "lines_omitted=94"))
	})
}
