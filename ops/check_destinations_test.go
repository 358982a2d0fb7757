package ops

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/policy"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// The diagnosis looks destinations up. With 30,000 of them, comparing each with each other would
// take an hour.
func TestDiagnosisOfThousandsOfDestinations(t *testing.T) {
	t.Parallel()
	const many = 30_000
	for _, c := range []struct {
		config   ladder.Config
		overlaps string // a key that overlaps with that for d7
		through  string // the exchange between the delivery exchange and the queues, or ""
	}{
		{ladder.Config{}, "#.d7", ""},
		{ladder.Config{Format: ladder.FormatNServiceBusV2}, "#.sales.d7", ""},
		{ladder.Config{Format: ladder.FormatCelery}, "#.sales.d7", "tasks"},
	} {
		l, err := ladder.New(c.config)
		require.NoError(t, err)
		delivery := l.DeliveryExchange()
		bindings := map[string][]management.Binding{delivery: {{Source: delivery, Destination: "q", DestinationType: "queue", Key: c.overlaps}}}
		bind := func(exchange, queue, destination string) {
			key, err := l.BindingKey(destination)
			require.NoError(t, err)
			bindings[exchange] = append(bindings[exchange], management.Binding{Source: exchange, Destination: queue, DestinationType: "queue", Key: key})
		}
		destinations := []string{"nobody"}
		for i := range many {
			name := fmt.Sprintf("d%d", i)
			destinations = append(destinations, name)
			bind(delivery, name, name)
			if c.through != "" {
				last := &bindings[delivery][len(bindings[delivery])-1]
				last.Destination, last.DestinationType = c.through, "exchange"
				if i > 0 { // the queue of d0 is gone
					bind(c.through, name, name)
				}
			}
		}
		s := &snapshot.Snapshot{
			UsedAPI: true, Policies: snapshot.Policies{Regular: policy.NewList("policy", nil, "")}, Bindings: bindings,
			Exchange: map[string]management.Exchange{delivery: {Name: delivery}, c.through: {Name: c.through, Type: "topic"}},
		}
		found := map[Code][]Finding{}
		for _, f := range diagnose(l, s, Config{Destinations: destinations, Allowance: time.Minute}).findings {
			found[f.Code] = append(found[f.Code], f)
		}
		require.Len(t, found[DestinationOverlap], 1)
		assert.Contains(t, found[DestinationOverlap][0].Problem, "d7:")
		unbound := found[DestinationUnbound]
		assert.Equal(t, "destination nobody", unbound[len(unbound)-1].Object)
		if c.through == "" {
			assert.Len(t, unbound, 1)
			assert.Empty(t, found[DestinationThroughExchange])
			continue
		}
		assert.Len(t, unbound, 2)
		assert.Contains(t, unbound[0].Problem, "Only an exchange")
		require.Len(t, found[DestinationThroughExchange], 1)
		assert.Contains(t, found[DestinationThroughExchange][0].Object, `"#.d0"`)
	}
}

func TestRemedyForAStreamCoversItsEntryQueue(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 1})
	require.NoError(t, err)
	names := entry.Of(l.String(), "log")
	s := snapshot.New()
	s.Bindings[l.DeliveryExchange()] = []management.Binding{{Destination: names.Splitter(), DestinationType: "exchange", Key: "*.events"}}
	s.Bindings[names.Queue()] = []management.Binding{{Destination: "log", DestinationType: "queue"}}
	d := &diagnosis{ladder: l, snapshot: s, bindingsByQueue: bindingsByQueue(l, s)}
	s.Queue[names.Queue()] = management.Queue{Name: names.Queue()}
	assert.Equal(t, "run `ladder unbind log events`", d.unbindStreamRemedy("log"))
	s.Queue[names.Queue()] = management.Queue{Name: names.Queue(), DeadLettering: new(int64(1))}
	assert.Contains(t, d.unbindStreamRemedy("log"), "delete the stream's binding to exchange "+names.Queue())
}
