//nolint:thelper // the functions passed to laddertest.Run are tests, not helpers
package timer_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
	"github.com/rabbitladder/ladder/timer/timertest"
)

func TestToExchangeIsNoDestinationOfAPublisher(t *testing.T) {
	t.Parallel()
	destination := timer.ToExchange("shop.events", "order.expired")
	require.Equal(t, "exchange.#.shop.events~order.expired", destination, "this text is stored")
	_, err := newLadder(t).BindingKey(destination)
	require.ErrorIs(t, err, ladder.ErrInvalidDestination)
}

func TestToExchangeRefusesInvalidNames(t *testing.T) {
	t.Parallel()
	timers, err := timer.New(timer.Config{})
	require.NoError(t, err)
	invalid := []string{"exchange.#.events", "exchange.#.", "order.#.events~key"}
	for _, exchange := range []string{"", "~", "a~b", "a~", "a\n", "\xff", "amq.default", "ladder.25x1s.delivery", strings.Repeat("a", 128)} {
		invalid = append(invalid, timer.ToExchange(exchange, "key"))
	}
	for _, key := range []string{"order.*", "\x00", "\xff", strings.Repeat("a", 256), strings.Repeat("a.", 40)} {
		invalid = append(invalid, timer.ToExchange("events", key))
	}
	for _, destination := range invalid {
		_, err := timers.Schedule(t.Context(), nil, timer.Timer{Destination: destination})
		require.ErrorIs(t, err, ladder.ErrInvalidDestination, "%q", destination)
	}
}

func TestToExchangeReplacesThePublishersExchange(t *testing.T) {
	t.Parallel()
	timers, err := timer.New(timer.Config{})
	require.NoError(t, err)
	laddertest.Run(t, newLadder(t), func(t *testing.T, b *laddertest.Broker) {
		_, err := timers.NewRelay(new(pgxpool.Pool), b.PublisherWith(ladder.PublisherConfig{Exchange: "events"}), timer.RelayConfig{})
		require.ErrorIs(t, err, ladder.ErrInvalidConfig)
		require.ErrorContains(t, err, `timer.ToExchange("events", key)`)
	})
}

func TestToExchangeInMemory(t *testing.T) {
	t.Parallel()
	laddertest.Run(t, newLadder(t), func(t *testing.T, b *laddertest.Broker) {
		timers := timertest.New(t, b, timer.Config{})
		var got []string
		b.BindExchange("audit", "events")
		b.Consume(ladder.ConsumerConfig{Queue: "audit"}, func(ctx context.Context, d *ladder.Delivery) error {
			first, err := timers.FirstTime(ctx, nil, d.Queue, d.MessageId)
			if _, _, isRun := timer.Span(d); first {
				got = append(got, fmt.Sprintln(d.Exchange, d.Destination, isRun))
			}
			return err
		})
		for _, key := range []string{"order.expired", "more.words.than.four.levels"} {
			_, err := timers.Schedule(t.Context(), nil, timer.Timer{Destination: timer.ToExchange("events", key), Delay: time.Hour})
			require.NoError(t, err)
		}
		_, err := timers.Repeat(t.Context(), nil, timer.Recurring{Destination: timer.ToExchange("events", "day.ended"), Key: "daily", Cron: "@daily"})
		require.NoError(t, err)
		b.LoseAcks(1)
		b.Advance(24 * time.Hour)
		require.Equal(t, []string{"events order.expired false\n", "events day.ended true\n"}, got)
		left, err := timers.List(t.Context(), nil, timer.ToExchange("events", "more.words.than.four.levels"), timer.ListOptions{Unsendable: true})
		require.NoError(t, err)
		require.Len(t, left, 1)
	})
}

// subscribeToExchange declares a topic exchange, and returns a function that waits for its next
// message.
func subscribeToExchange(t *testing.T, url, exchange string) (next func() amqp.Delivery) {
	t.Helper()
	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, conn.Close()) })
	ch, err := conn.Channel()
	require.NoError(t, err)
	_, err = ch.QueueDeclare(exchange, true, false, false, false, amqp.Table{"x-queue-type": "quorum"})
	require.NoError(t, err)
	// The alternate exchange is bound first, so that a running relay finds no moment without a queue.
	require.NoError(t, ch.ExchangeDeclare(exchange+".all", "fanout", true, false, false, false, nil))
	require.NoError(t, ch.QueueBind(exchange, "", exchange+".all", false, nil))
	require.NoError(t, ch.ExchangeDeclare(exchange, "topic", true, false, false, false, amqp.Table{"alternate-exchange": exchange + ".all"}))
	deliveries, err := ch.Consume(exchange, "", true, false, false, false, nil)
	require.NoError(t, err)
	return func() (d amqp.Delivery) {
		select {
		case d = <-deliveries:
		case <-time.After(testwait.Limit):
			t.Fatal(brokertest.LostOrEarly + "no message from " + exchange)
		}
		return d
	}
}

func TestToExchangeKeepsTheOrderOfATransaction(t *testing.T) {
	t.Parallel()
	s, url := newSite(t), brokertest.VHost(t)
	next := subscribeToExchange(t, url, "shop.events")
	keys := []string{"", "~a~b", "0.1.0.1", "#", strings.Repeat("k", 255)}
	for i := range 300 {
		keys = append(keys, fmt.Sprintf("order.%d.paid", i))
	}
	outbox := make([]timer.Timer, len(keys))
	for i, key := range keys {
		outbox[i].Destination = timer.ToExchange("shop.events", key)
	}
	_, err := s.timers.ScheduleMany(t.Context(), s.pool, outbox)
	require.NoError(t, err)
	s.relay(newPublisher(t, url), timer.RelayConfig{})
	for _, key := range keys {
		require.Equal(t, key, next().RoutingKey)
	}
}

func TestToExchangeCancelAndRepeat(t *testing.T) {
	t.Parallel()
	s, url := newSite(t), brokertest.VHost(t)
	next, destination := subscribeToExchange(t, url, "events"), timer.ToExchange("events", "day.ended")
	s.schedule(timer.Timer{Destination: destination, Key: "once"})
	require.Len(t, s.list(destination, timer.ListOptions{}), 1)
	require.Equal(t, timer.Cancelled, s.cancel(destination, "once"))
	_, err := s.timers.SyncSchedules(t.Context(), s.pool, "app:", []timer.Recurring{{Destination: destination, Key: "app:daily", Cron: "@daily"}})
	require.NoError(t, err)
	_, err = s.pool.Exec(t.Context(), `UPDATE `+s.schema+`.recurring SET next = now()`)
	require.NoError(t, err)
	s.relay(newPublisher(t, url), timer.RelayConfig{})
	d := newLadder(t).ParseDelivery(next())
	_, _, isRun := timer.Span(d)
	require.True(t, isRun)
	require.Equal(t, []string{"events", "day.ended"}, []string{d.Exchange, d.Destination})
}

func TestToExchangeThatIsMissingOrForbidden(t *testing.T) {
	t.Parallel()
	s, url, broker := newSite(t), brokertest.VHost(t), brokertest.For(t).Broker
	uri, err := amqp.ParseURI(url)
	require.NoError(t, err)
	require.NoError(t, broker.AddUser(t.Context(), s.schema, "secret", uri.Vhost, ".*", "^(~?ladder|missing|events)", ".*"))
	t.Cleanup(func() { require.NoError(t, broker.DeleteUser(context.Background(), s.schema)) })
	next := subscribeToExchange(t, url, "events")
	subscribeToExchange(t, url, "forbidden")
	const each = 20
	var outbox []timer.Timer
	for range each {
		for _, exchange := range []string{"missing", "forbidden", "events"} {
			outbox = append(outbox, timer.Timer{Destination: timer.ToExchange(exchange, "key")})
		}
	}
	_, err = s.timers.ScheduleMany(t.Context(), s.pool, outbox)
	require.NoError(t, err)
	s.relay(newPublisher(t, broker.UserURL(s.schema, "secret", uri.Vhost)), timer.RelayConfig{Logger: slog.New(slog.DiscardHandler)})
	for range each {
		next()
	}
	for exchange, reason := range map[string]string{"missing": "no exchange 'missing'", "forbidden": "access to exchange 'forbidden'"} {
		require.Eventually(t, func() bool {
			entries := s.list(timer.ToExchange(exchange, "key"), timer.ListOptions{})
			return len(entries) == each && strings.Contains(entries[0].Error, reason) && !entries[0].Unsendable
		}, testwait.Limit, 20*time.Millisecond, exchange)
	}
	next = subscribeToExchange(t, url, "missing")
	for range each {
		next()
	}
}
