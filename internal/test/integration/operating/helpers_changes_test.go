package operating_test

import (
	"regexp"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// inOrder returns a change that makes several others.
func inOrder(calls ...func(*site)) func(*site) {
	return func(s *site) {
		for _, call := range calls {
			call(s)
		}
	}
}

func unbind(queue, exchange, key string) func(*site) {
	return func(s *site) {
		s.do(func(ch *amqp.Channel) error {
			return ch.QueueUnbind(prefixed(s, queue), key, prefixed(s, exchange), nil)
		})
	}
}

func deleteExchange(name string) func(*site) {
	return func(s *site) {
		s.do(func(ch *amqp.Channel) error { return ch.ExchangeDelete(prefixed(s, name), false, false) })
	}
}

func deleteQueue(name string) func(*site) {
	return func(s *site) {
		s.do(func(ch *amqp.Channel) error {
			_, err := ch.QueueDelete(prefixed(s, name), false, false, false)
			return err
		})
	}
}

func queueLike(name string, arguments amqp.Table) func(*site) {
	return func(s *site) {
		s.do(func(ch *amqp.Channel) error {
			_, err := ch.QueueDeclare(prefixed(s, name), true, false, false, false, arguments)
			return err
		})
	}
}

func setPolicy(applyTo, pattern string, operator bool, definition map[string]any) func(*site) {
	return func(s *site) {
		require.NoError(s, s.broker.SetPolicy(testwait.Context(s), s.vhost, "harm", brokertest.Policy{
			Pattern: pattern, ApplyTo: applyTo, Operator: operator, Definition: definition,
		}))
	}
}

// liftDeliveryLimit lets a test read a quorum queue on RabbitMQ 4.0 to 4.2, where each read counts
// towards a default limit of 20.
func (s *site) liftDeliveryLimit(queue string) {
	setPolicy("queues", "^"+regexp.QuoteMeta(queue)+"$", false, map[string]any{"delivery-limit": declare.NoDeliveryLimit})(s)
}

func deletePolicy(operator bool) func(*site) {
	return func(s *site) {
		require.NoError(s, s.broker.DeletePolicy(testwait.Context(s), s.vhost, "harm", operator))
	}
}

// prefixed returns the name with the ladder's name in place of PREFIX.
func prefixed(s *site, name string) string {
	return strings.ReplaceAll(name, "PREFIX", s.ladder.String())
}

func bind(queue, exchange, key string) func(*site) {
	return func(s *site) {
		s.do(func(ch *amqp.Channel) error {
			if _, err := ch.QueueDeclare(queue, true, false, false, false, amqp.Table{"x-queue-type": string(s.ladder.Config().QueueType)}); err != nil {
				return err
			}
			return ch.QueueBind(queue, key, prefixed(s, exchange), false, nil)
		})
	}
}

func unbindParking(s *site) {
	s.do(func(ch *amqp.Channel) error {
		return ch.QueueUnbind(s.ladder.ParkingQueue(), "", s.ladder.UnroutableExchange(), nil)
	})
}

func (s *site) putPolicy(name, pattern string, priority int, definition map[string]any) {
	s.Helper()
	require.NoError(s, s.broker.SetPolicy(testwait.Context(s), s.vhost, name,
		brokertest.Policy{Pattern: pattern, ApplyTo: "all", Priority: priority, Definition: definition}))
}

// ruleQueues sets a policy for the queues with a prefix.
func (s *site) ruleQueues(prefix string, operator bool, definition map[string]any) {
	s.Helper()
	require.NoError(s, s.broker.SetPolicy(testwait.Context(s), s.vhost, prefix,
		brokertest.Policy{Pattern: "^" + prefix + "[^.]*$", ApplyTo: "queues", Operator: operator, Definition: definition}))
}
