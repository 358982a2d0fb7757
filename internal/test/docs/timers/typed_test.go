package timers

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
)

// docs: begin

// A Destination is the name of a destination whose bodies are the JSON of a T.
type Destination[T any] string

// Publish sends value after a delay, which can be 0.
func (d Destination[T]) Publish(ctx context.Context, p *ladder.Publisher, value T, delay time.Duration) error {
	message, err := ladder.JSONMessage(value)
	if err != nil {
		return err
	}
	return p.PublishDelayed(ctx, string(d), delay, message)
}

// Handle adds the destination's handler to mux.
func (d Destination[T]) Handle(mux ladder.Mux, handle func(context.Context, T, *ladder.Delivery) error) {
	mux[string(d)] = ladder.JSON(handle)
}

// docs: end

// Schedule stores a timer that sends value. t has the timer's other fields, such as Key and Delay.
func (d Destination[T]) Schedule(
	ctx context.Context, timers *timer.Timers, db timer.DB, value T, t timer.Timer,
) (timer.Scheduled, error) {
	body, err := json.Marshal(value)
	if err != nil {
		return timer.Scheduled{}, err
	}
	t.Destination = string(d)
	t.ContentType = "application/json"
	t.Body = body
	return timers.Schedule(ctx, db, t)
}

type (
	Order struct{ Number int }
	Trial struct{ Customer string }
)

// docs: begin
const (
	OrderPlaced Destination[Order] = "order.placed"
	TrialEnding Destination[Trial] = "trial.ending"
)

// docs: end

func TestEachDestinationHasItsType(t *testing.T) {
	t.Parallel()
	inMemory(t, func(t *testing.T, b *laddertest.Broker, timers *timer.Timers) {
		t.Helper()
		ctx := t.Context()
		publisher := b.Publisher()
		start := time.Now()
		var handled []string
		ship := func(_ context.Context, o Order, d *ladder.Delivery) error {
			handled = append(handled, fmt.Sprintf("order %d as %s after %v", o.Number, d.ContentType, time.Since(start)))
			return nil
		}
		remind := func(_ context.Context, trial Trial, d *ladder.Delivery) error {
			handled = append(handled, fmt.Sprintf("%s as %s after %v", trial.Customer, d.ContentType, time.Since(start)))
			return nil
		}
		mux := ladder.Mux{}
		OrderPlaced.Handle(mux, ship)
		TrialEnding.Handle(mux, remind)
		b.Consume(ladder.ConsumerConfig{Queue: "shop", Destinations: mux.Destinations()}, mux.Handle)

		require.NoError(t, OrderPlaced.Publish(ctx, publisher, Order{Number: 17}, time.Minute))
		require.NoError(t, OrderPlaced.Publish(ctx, publisher, Order{Number: 18}, 0))
		for _, customer := range []string{"ann", "bob"} {
			reminder := timer.Timer{Key: customer, Delay: time.Hour}
			_, err := TrialEnding.Schedule(ctx, timers, nil, Trial{Customer: customer}, reminder)
			require.NoError(t, err)
		}
		_, err := timers.Cancel(ctx, nil, string(TrialEnding), "bob")
		require.NoError(t, err)
		b.Drain()
		assert.Equal(t, []string{
			"order 18 as application/json after 0s",
			"order 17 as application/json after 1m0s",
			"ann as application/json after 1h0m0s",
		}, handled)
	})
}

func TestAValueWithoutJSONIsNotSent(t *testing.T) {
	t.Parallel()
	inMemory(t, func(t *testing.T, b *laddertest.Broker, timers *timer.Timers) {
		t.Helper()
		const measured Destination[float64] = "measured"
		require.ErrorContains(t, measured.Publish(t.Context(), b.Publisher(), math.NaN(), 0), "NaN")
		_, err := measured.Schedule(t.Context(), timers, nil, math.NaN(), timer.Timer{})
		require.ErrorContains(t, err, "NaN")
		b.Drain()
		assert.Empty(t, b.Published())
	})
}
