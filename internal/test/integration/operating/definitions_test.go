package operating_test

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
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
