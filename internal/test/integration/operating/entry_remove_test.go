package operating_test

import (
	"slices"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

func TestFaultRemoveEntries(t *testing.T) {
	t.Parallel()
	const full = "full"
	keeps := func(s *site, err error) {
		var found *ladder.NotEmptyError
		require.ErrorAs(s, err, &found, brokertest.LostOrEarly)
		require.Equal(s, map[string]int{s.ladder.EntryQueue(full): 1}, found.Messages)
	}
	// removeAnd calls late when only the entries are left.
	removeAnd := func(s *site, late func()) error {
		ctx, done := fixture.Unhurried(s), make(chan error, 1)
		go func() { done <- s.operator.Remove(ctx) }()
		s.until("the ladder is deleted", func() bool { return !slices.Contains(s.exchanges(), s.ladder.UnroutableExchange()) })
		late()
		return <-done
	}
	for name, test := range map[string]func(*site){
		"a message waits": func(s *site) {
			require.NoError(s, isolate(fixture.Unhurried(s), s.operator, checked, full))
			s.putDue("waits", full, 0, amqp.Table{})
			keeps(s, s.operator.Remove(fixture.Unhurried(s)))
			assert.Contains(s, s.exchanges(), s.ladder.DeliveryExchange())
			to := s.beside(ladder.Config{Levels: 2})
			to.declare()
			_, err := hasty(s.operator).Move(fixture.Unhurried(s), to.operator, nil)
			keeps(s, err)
		},
		"a message enters after the first count": func(s *site) {
			keeps(s, removeAnd(s, func() { s.publish("", s.ladder.EntryQueue(full), amqp.Publishing{MessageId: "late"}) }))
			s.waitForDepth(full, 1)
			fixture.Collect(s, fixture.ChannelOn(s, s.conn), s.ladder, full).WaitFor(s, 2)
		},
		"declared again": func(s *site) {
			require.ErrorContains(s, removeAnd(s, s.declare), "declared again")
			assert.Zero(s, s.depth(s.ladder.EntryQueue(full)), "it exists")
		},
		"left behind": func(s *site) {
			s.declareConsumers(hashedQueue)
			s.strandSplitter("gone", "news")
			s.strandBypass("switched")
			s.do(func(ch *amqp.Channel) error { return s.ladder.Remove(fixture.Unhurried(s), ch, ladder.Force()) })
			o := s.newOperator(func(c *ops.Config) { c.Connection = fixture.Patient(s.user(ops.OperatorPermissions(s.ladder))) })
			require.NoError(s, o.Remove(fixture.Unhurried(s)))
			assert.NotContains(s, strings.Join(s.exchanges(), " "), s.ladder.String())
			left, err := o.HasEntries(fixture.Unhurried(s))
			require.NoError(s, err)
			assert.False(s, left)
			assert.Equal(s, 1, s.depth(full))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 1})
			require.NoError(t, s.operator.Declare(fixture.Unhurried(t), ops.ConsumerObjects{Queue: full, Destinations: []string{full}, Arguments: map[string]any{
				"x-queue-type": "classic", "x-max-length": int64(1), "x-overflow": "reject-publish",
			}}))
			s.publish("", full, amqp.Publishing{MessageId: "fills"})
			test(s)
		})
	}
}
