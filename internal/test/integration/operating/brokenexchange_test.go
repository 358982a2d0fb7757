package operating_test

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops"
)

// This file tests what ladder does about rabbitmq-server#18393; see version.MayBreakExchanges.

// breakableBroker returns a private broker, because a broken exchange harms all virtual hosts.
func breakableBroker(t *testing.T) *brokertest.Broker {
	t.Helper()
	if !version.MayBreakExchanges(brokertest.For(t).Broker.Version()) {
		t.Skip("this version of RabbitMQ breaks no exchanges")
	}
	return brokertest.Private(t)
}

// race starts calls at random times within a span, and waits for them.
func race(span time.Duration, calls ...func()) {
	var running sync.WaitGroup
	for _, call := range calls {
		running.Go(func() {
			time.Sleep(rand.N(span))
			call()
		})
	}
	running.Wait()
}

// bindAlone returns a call that binds a queue on a connection of its own, which may lose a race.
func (s *site) bindAlone(bind func(*amqp.Channel) error) func() {
	s.Helper()
	conn := fixture.OpenConnection(s, s.url)
	ch, err := conn.Channel()
	require.NoError(s, err)
	return func() {
		_ = bind(ch)
		_ = conn.Close()
	}
}

// The calls of a race can fail. The broker must be whole afterwards, which a listing shows.
func TestFaultRacesBreakNoExchange(t *testing.T) {
	t.Parallel()
	broker := breakableBroker(t)
	var destinations []string
	for i := range 40 {
		destinations = append(destinations, fmt.Sprint("d", i))
	}
	for name, round := range map[string]func(s *site, queue string){
		"a queue is deleted": func(s *site, queue string) {
			s.durableQueue(queue, amqp.Table{"x-queue-type": "quorum"})
			bind := func(ch *amqp.Channel) error { return s.ladder.Bind(s.Context(), ch, queue, destinations...) }
			s.do(bind)
			calls := []func(){func() {
				time.Sleep(50 * time.Millisecond) // the others have come to the splitter
				deleteQueue(queue)(s)
			}}
			for range 6 {
				calls = append(calls, s.bindAlone(bind))
			}
			race(20*time.Millisecond, calls...)
		},
		"operators with and without the lock pause a queue": func(s *site, _ string) {
			permissions := ops.OperatorPermissions(s.ladder, boundQueue)
			permissions.Configure = `^inbox$|-paused|pause-note`
			url := s.user(permissions)
			o := s.newOperator(func(c *ops.Config) { c.Connection = fixture.Patient(url) })
			pause := func(o *ops.Operator) func() {
				return func() {
					for range 5 {
						assert.NoError(s, o.With(ops.Intent{Note: "an alert"}).Pause(s.Context(), boundQueue))
					}
				}
			}
			race(2*time.Millisecond, pause(o), pause(o), pause(o), pause(s.operator))
			assert.Equal(s, "an alert", s.reported(boundQueue).PauseNote)
			require.NoError(s, o.Resume(s.Context(), boundQueue))
			s.waitForPauseObjects()
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSiteIn(t, broker, broker.URL(broker.LastingVHost(t)), ladder.Config{Levels: 1})
			const rounds = 8
			for i := range rounds {
				round(s, fmt.Sprint("queue", i))
				_, err := broker.Exchanges(t.Context(), s.vhost)
				require.NoError(t, err, "round %d", i)
			}
		})
	}
}

// breakExchange stores the record that the race leaves.
func (s *site) breakExchange(name string) {
	s.Helper()
	code := fmt.Sprintf("ok = rabbit_khepri:put(rabbit_db_exchange:khepri_exchange_path(<<%q>>, <<%q>>), undefined).", s.vhost, name)
	require.NoError(s, s.broker.Eval(fixture.Unhurried(s), code))
}

func TestFaultBrokenExchangeIsNamedAndRepaired(t *testing.T) {
	t.Parallel()
	broker := breakableBroker(t)
	s := newSiteIn(t, broker, broker.URL(broker.LastingVHost(t)), ladder.Config{Levels: 1})
	s.publish("", boundQueue, amqp.Publishing{})
	s.breakExchange(s.splitter("orders"))

	var log fixture.LockedBuffer
	connection := fixture.Patient(s.url)
	connection.Logger = slog.New(slog.NewTextHandler(&log, nil))
	c, err := ladder.NewConsumer(s.ladder, ladder.ConsumerConfig{Connection: connection, Queue: "orders", Destinations: []string{"order"}})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, c.Run(ctx, func(context.Context, *ladder.Delivery) error { return nil })) })
	defer running.Wait()
	defer cancel()
	logs := func(text string) {
		t.Helper()
		require.True(t, testwait.Poll(testwait.Limit, func() bool { return strings.Contains(log.String(), text) }), log.String())
	}
	logs("has probably stored a broken exchange")
	found := s.finds(ops.ExchangeBroken, "virtual host "+s.vhost)
	repair := strings.Split(found.Remedy, "`")[1]

	require.NoError(t, broker.Stop(ctx))
	require.NoError(t, broker.Start(ctx))
	logs("if it stays down, RabbitMQ may have stored a broken exchange")
	_, err = s.operator.Inspect(ctx)
	require.ErrorContains(t, err, session.BrokenExchangeGuide)

	guide, err := os.ReadFile("../../../../" + strings.Split(session.BrokenExchangeGuide, "#")[0])
	require.NoError(t, err)
	assert.Contains(t, string(guide), repair)
	_, err = broker.Shell(ctx, repair+" && rabbitmqctl restart_vhost -p "+s.vhost)
	require.NoError(t, err)
	fixture.Receive(t, c.Ready())
	s.healthy()
	fixture.WaitForCount(t, s.url, boundQueue, 1)
}
