package operating_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// The consumer has read the marks, and its first bind waits in the proxy during a whole switchover.
// That bind doubles the destination that the operator has moved. The operator never sees the other
// destination, so only the consumer can bind it to the right side.
func TestConsumerCorrectsItsBindingsAfterASwitch(t *testing.T) {
	t.Parallel()
	for name, how := range map[string]ops.IsolateConfig{"isolate": checked, "undo": undone} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const queue, each = "work", 5
			s := newSite(t, brokertest.For(t).Broker, brief)
			l, ctx, destinations := s.ladder, fixture.Unhurried(t), []string{"moved", "added"}
			from, to, wantEntered := queue, l.EntryQueue(queue), 2*each
			if how.Undo {
				s.isolatingNew()
				from, to, wantEntered = to, from, 0
			}
			require.NoError(t, s.operator.Declare(ctx, ops.ConsumerObjects{Queue: queue, Destinations: destinations[:1]}))
			require.Equal(t, []string{from}, s.boundTo("moved"))

			proxy, through := brokertest.Proxied(t, s.url)
			stalled := proxy.StallAt(shortStrings(from, l.DeliveryExchange(), s.bindingKey("moved")))
			switched := make(chan error, 1)
			go func() {
				defer proxy.Pass()
				select {
				case <-stalled:
					switched <- isolate(ctx, s.operator, how, queue)
				case <-ctx.Done():
				}
			}()
			// A second connection would read the marks again, and have nothing to correct.
			c, o := fixture.Patient(through), &fixture.Outcomes{}
			c.Heartbeat, c.SetupTimeout, c.Observer = 5*testwait.Limit, 5*testwait.Limit, o
			got, stop := retrying(t, l, ladder.ConsumerConfig{Connection: c, Queue: queue, Destinations: destinations, Concurrency: 1})
			require.NoError(t, fixture.Receive(t, switched))
			for _, destination := range destinations {
				assert.Equal(t, []string{to}, s.boundTo(destination), destination)
			}

			// Retries pass the entry, so they arrive behind any second copy of a first attempt.
			sendMany(t, fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(s.url)}), l, each, destinations...)
			assert.Zero(t, fixture.AllArrived(t, 4*each, got), "doubled")
			assert.Equal(t, wantEntered, entered(l, got.List())[1], "first attempts that passed the entry")
			_, events := o.Seen()
			assert.NotContains(t, events, "lost")
			require.NoError(t, stop())
		})
	}
}

func (s *site) bindingKey(destination string) string {
	s.Helper()
	key, err := s.ladder.BindingKey(destination)
	require.NoError(s, err)
	return key
}

// boundTo returns the queues and exchanges that a destination is bound to.
func (s *site) boundTo(destination string) (names []string) {
	s.Helper()
	api, err := management.New(management.Config{URL: s.broker.ManagementURL(), Timeout: testwait.Limit})
	require.NoError(s, err)
	defer api.Close()
	bindings, err := api.BindingsFrom(testwait.Context(s), s.vhost, s.ladder.DeliveryExchange())
	require.NoError(s, err)
	for _, b := range bindings {
		if b.Key == s.bindingKey(destination) {
			names = append(names, b.Destination)
		}
	}
	return names
}

// shortStrings encodes consecutive arguments of an AMQP method.
func shortStrings(texts ...string) string {
	var encoded []byte
	for _, text := range texts {
		encoded = append(append(encoded, byte(len(text))), text...)
	}
	return string(encoded)
}
