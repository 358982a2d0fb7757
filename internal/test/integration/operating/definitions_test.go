package operating_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// The broker creates the same objects from the file as Declare and the consumer would. A passive
// consumer works with them.
func TestDefinitionsDeclareTheLadder(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	for name, config := range map[string]ladder.Config{
		"quorum":  {Levels: 4, Unit: 50 * time.Millisecond},
		"classic": {Levels: 4, Unit: 50 * time.Millisecond, QueueType: ladder.Classic}, "NServiceBus": foreign["NServiceBus"], "Celery, classic": foreign["Celery, classic"],
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, broker, config)
			s.do(func(ch *amqp.Channel) error {
				if _, err := ch.QueueDelete(boundQueue, false, false, false); err != nil {
					return err
				}
				return s.ladder.Remove(testwait.Context(t), ch, ladder.Force())
			})
			text, err := ops.Definitions(s.ladder, ops.DefinitionsConfig{VHost: s.vhost, Parking: true, Consumers: []ops.ConsumerObjects{
				{Queue: boundQueue, Destinations: []string{boundDestination}, Arguments: map[string]any{"x-queue-type": string(s.ladder.Config().QueueType)}},
			}})
			require.NoError(t, err)
			require.NoError(t, broker.ImportDefinitions(testwait.Context(t), text))
			s.healthy()
			s.do(func(ch *amqp.Channel) error { return s.ladder.Declare(testwait.Context(t), ch) }) // with the same arguments
			require.NoError(t, broker.ImportDefinitions(testwait.Context(t), text), "again")
			s.healthy()
			report, err := s.operator.Canary(testwait.Context(t), ops.CanaryConfig{MaxDelay: min(s.ladder.Horizon(), 3*time.Second)})
			require.NoError(t, err)
			assertCanary(t, report)
		})
	}
}

// objects lists the queues, exchanges and bindings of the virtual host.
func (s *site) objects() []string {
	s.Helper()
	all, err := s.broker.Queues(testwait.Context(s), s.vhost)
	require.NoError(s, err)
	for _, exchange := range s.exchanges() {
		if strings.HasPrefix(exchange, s.ladder.String()) {
			all = append(all, "exchange "+exchange)
			for _, b := range s.bindingsFrom(exchange) {
				all = append(all, fmt.Sprintf("%s --%s--> %s %s", b.Source, b.Key, b.DestinationType, b.Destination))
			}
		}
	}
	return all
}

// A consumer declares the exchanges again, which fails if the file has given them other arguments.
func TestDefinitionsGiveTheRouteOfAConsumer(t *testing.T) {
	t.Parallel()
	permanent := []ops.ConsumerObjects{
		{Queue: "mailer", Destinations: []string{"mail", "news"}}, {Queue: "a queue with spaces", Destinations: []string{"news"}}, {Queue: "unbound"},
	}
	temporary := []ops.ConsumerObjects{
		{Queue: "pod-1", Destinations: []string{"news"}, Arguments: shortLived()},
		{Queue: "pod-2", Destinations: []string{"news"}, Arguments: shortLived()},
		{Queue: "expiring", Destinations: []string{"news"}, Arguments: map[string]any{"x-expires": int64(600_000)}},
	}
	for name, config := range map[string]ops.DefinitionsConfig{
		"permanent": {Consumers: permanent}, "isolated": {Consumers: permanent, Isolated: true}, "temporary": {Consumers: temporary},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, ctx := newSite(t, brokertest.For(t).Broker, brief), fixture.Unhurried(t)
			brokertest.UseLevels(t, s.url)
			config.VHost = s.vhost
			text, err := ops.Definitions(s.ladder, config)
			require.NoError(t, err)
			require.NoError(t, s.broker.ImportDefinitions(ctx, text))
			imported := s.objects()
			s.putDue("delayed", "news", brief.Unit, amqp.Table{})

			var log fixture.LockedBuffer
			connection := fixture.Patient(s.url)
			connection.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
			o := s.newOperator(func(c *ops.Config) { c.Connection = connection })
			for _, c := range config.Consumers {
				s.waitForDepth(c.Queue, min(1, len(c.Destinations)))
				stop := fixture.Start(t, s.ladder, ladder.ConsumerConfig{
					Connection: connection, Queue: c.Queue, Destinations: c.Destinations, QueueArguments: c.Arguments,
				}, func(context.Context, *ladder.Delivery) error { return nil })
				require.NoError(t, stop())
				require.NoError(t, o.Bind(ctx, c.Queue, c.Destinations...))
			}
			assert.ElementsMatch(t, imported, s.objects())
			assert.NotContains(t, log.String(), "PRECONDITION_FAILED")
		})
	}
}
