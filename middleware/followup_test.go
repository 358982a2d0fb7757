package middleware_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/middleware"
)

// A step is the handler of a destination. It passes its message on twice, as after a lost confirm.
type step struct {
	queue  string
	next   []string
	rounds int // how many calls pass the message on, or 0 for all
}

func TestFollowUps(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		steps map[string]step // by destination
		want  map[string]int  // the calls for each destination
	}{
		"to another destination of the queue": {
			steps: map[string]step{"paid": {queue: "orders", next: []string{"review", "ship"}}, "review": {queue: "orders"}, "ship": {queue: "orders"}},
			want:  map[string]int{"paid": 1, "review": 1, "ship": 1},
		},
		"in rounds": {
			steps: map[string]step{"paid": {queue: "orders", next: []string{"paid"}, rounds: 12}},
			want:  map[string]int{"paid": 13},
		},
		"back through another queue": {
			steps: map[string]step{"paid": {queue: "orders", next: []string{"check"}, rounds: 2}, "check": {queue: "fraud", next: []string{"paid"}}},
			want:  map[string]int{"paid": 3, "check": 2},
		},
		"from two queues to a third": {
			steps: map[string]step{
				"paid":    {queue: "orders", next: []string{"east", "west"}},
				"east":    {queue: "east", next: []string{"invoice"}},
				"west":    {queue: "west", next: []string{"invoice"}},
				"invoice": {queue: "invoices"},
			},
			want: map[string]int{"paid": 1, "east": 1, "west": 1, "invoice": 1},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, err := ladder.New(ladder.Config{})
			require.NoError(t, err)
			laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
				calls := consumeSteps(t, b, c.steps)
				require.NoError(t, b.Publisher().Publish(t.Context(), "paid", amqp.Publishing{MessageId: "17"}))
				b.Drain()
				assert.Equal(t, c.want, calls)
			})
		})
	}
}

// consumeSteps fails each first attempt, so that all messages must keep their identity in a retry.
func consumeSteps(t *testing.T, b *laddertest.Broker, steps map[string]step) (calls map[string]int) {
	t.Helper()
	calls = map[string]int{}
	handle := func(ctx context.Context, d *ladder.Delivery) error {
		assert.Equal(t, "17", d.MessageId)
		if d.Attempt == 1 {
			return errTest
		}
		calls[d.Destination]++
		s := steps[d.Destination]
		if s.rounds > 0 && calls[d.Destination] > s.rounds {
			return nil
		}
		for _, next := range append(s.next, s.next...) {
			assert.NoError(t, b.Publisher().PublishDelayed(ctx, next, time.Hour, d.Publishing()))
		}
		return nil
	}
	destinations := map[string][]string{}
	for destination, s := range steps {
		destinations[s.queue] = append(destinations[s.queue], destination)
	}
	once := middleware.Deduplicate(new(laddertest.Claimer), nil)
	for queue, list := range destinations {
		b.Consume(ladder.ConsumerConfig{Queue: queue, Destinations: list}, once(handle))
	}
	return calls
}

func TestLoopOfCopiesIsLoggedOnce(t *testing.T) {
	t.Parallel()
	for rounds, warnings := range map[int]int{99: 0, 100: 1, 250: 1} {
		l, err := ladder.New(ladder.Config{})
		require.NoError(t, err)
		laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
			var log strings.Builder
			config := queueFor("audit", "paid")
			config.Connection = &ladder.Connection{Logger: slog.New(slog.NewTextHandler(&log, nil))}
			calls := 0
			once := middleware.Deduplicate(new(laddertest.Claimer), nil)
			b.Consume(config, once(func(ctx context.Context, d *ladder.Delivery) error {
				calls++
				if calls > rounds {
					return nil
				}
				return b.Publisher().Publish(ctx, "paid", d.Publishing())
			}))
			require.NoError(t, b.Publisher().Publish(t.Context(), "paid", amqp.Publishing{MessageId: "17"}))
			b.Drain()
			assert.Equal(t, rounds+1, calls)
			assert.Equal(t, warnings, strings.Count(log.String(), "may be in a loop"), log.String())
		})
	}
}
