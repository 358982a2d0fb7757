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

const (
	requeueIgnored = `^\S+ level=ERROR .*Nack or Reject.*return an error.* queue=work destination=work message_id=id-17\n$`
	rejectIgnored  = `^\S+ level=WARN .*Nack or Reject.*ladder.Permanent.* queue=work destination=work message_id=id-17\n$`
	nothingLogged  = `^$`
)

var settlings = map[string]struct {
	settle func(d *ladder.Delivery) error
	want   string
}{
	"Nack with requeue":   {func(d *ladder.Delivery) error { return d.Nack(false, true) }, requeueIgnored},
	"Reject with requeue": {func(d *ladder.Delivery) error { return d.Reject(true) }, requeueIgnored},
	"Nack of several":     {func(d *ladder.Delivery) error { return d.Nack(true, false) }, rejectIgnored},
	"Reject":              {func(d *ladder.Delivery) error { return d.Reject(false) }, rejectIgnored},
	"Ack":                 {func(d *ladder.Delivery) error { return d.Ack(false) }, nothingLogged},
	"Ack before a deferred Nack": {func(d *ladder.Delivery) error {
		defer func() { _ = d.Nack(false, true) }()
		return d.Ack(false)
	}, nothingLogged},
	"Nack before a deferred Ack": {func(d *ladder.Delivery) error {
		defer func() { _ = d.Ack(false) }()
		return d.Nack(false, true)
	}, requeueIgnored},
	"Reject before a deferred Nack": {func(d *ladder.Delivery) error {
		defer func() { _ = d.Nack(false, true) }()
		return d.Reject(false)
	}, rejectIgnored},
	"Nack of a changed message": {func(d *ladder.Delivery) error {
		d.MessageId = "changed"
		return d.Nack(false, true)
	}, requeueIgnored},
}

func TestNackIsLoggedIfTheHandlerReturnsNil(t *testing.T) {
	t.Parallel()
	for name, c := range settlings {
		for when, start := range map[string]func(work *sync.WaitGroup, settle func()){
			"in the handler":    func(_ *sync.WaitGroup, settle func()) { settle() },
			"during the return": func(work *sync.WaitGroup, settle func()) { work.Go(settle) },
			"after the return":  func(work *sync.WaitGroup, settle func()) { work.Go(func() { time.Sleep(time.Second); settle() }) },
		} {
			run(t, func(t *testing.T, b *laddertest.Broker) {
				var work sync.WaitGroup
				calls := 0
				log := consumeLogged(b, func(_ context.Context, d *ladder.Delivery) error {
					calls++
					start(&work, func() { assert.ErrorIs(t, c.settle(d), ladder.ErrSettledByRun) })
					return nil
				})
				publish(t, b, "work", 0, "17")
				b.Advance(time.Hour)
				work.Wait()
				assert.Regexp(t, c.want, log.String(), "%s %s", name, when)
				assert.Equal(t, 1, calls, "the message is acknowledged")
				assert.Empty(t, b.Failed("work"))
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

// Each kind has its own limit, so that many warnings can't hide an error.
func TestManyNacksLogFewLines(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		log := consumeLogged(b, func(_ context.Context, d *ladder.Delivery) error {
			_ = d.Reject(string(d.Body) == "requeue")
			return nil
		})
		for _, body := range []string{"drop", "requeue"} {
			for range 100 {
				publish(t, b, "work", 0, body)
			}
		}
		b.Advance(time.Hour)
		assert.Equal(t, 6, strings.Count(log.String(), "level=WARN"))
		assert.Equal(t, 6, strings.Count(log.String(), "level=ERROR"))
		assert.Equal(t, 2, strings.Count(log.String(), "lines_omitted=94"))
	})
}
