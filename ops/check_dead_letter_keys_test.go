package ops

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

func TestDestinationsOfAnExchangeLoseNoKeyInItsNamesake(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 3})
	require.NoError(t, err)
	for kind, findings := range map[string]int{"queue": 1, "exchange": 0} {
		d := &diagnosis{ladder: l, snapshot: snapshot.New()}
		d.snapshot.Bindings[l.DeliveryExchange()] = []management.Binding{{Destination: "shop", DestinationType: kind, Key: "*.*.*.order"}}
		d.snapshot.DeadLetterRoutes = snapshot.DeadLetterRoutes{
			Queues: map[string]snapshot.DeadLetteringQueue{"shop": {Exchange: "dead"}},
			Exchanges: map[string]snapshot.DeadLetterExchange{"dead": {
				Exchange: management.Exchange{Name: "dead", Type: "direct"},
				Bindings: []management.Binding{{Destination: "dead", DestinationType: "queue", Key: "shop"}},
			}},
		}
		d.checkDeadLetterKeys()
		assert.Len(t, d.findings, findings, kind)
	}
}

func TestWhichDestinationsReachADeadLetterQueue(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 3})
	require.NoError(t, err)
	for _, c := range []struct {
		destination, kind, binding string
		isLost                     bool
	}{
		{"order.paid", "direct", "order.paid", false},
		{"order.paid", "direct", "order.*", true},
		{"order.paid", "topic", "order.*", false},
		{"order.paid", "topic", "invoice.*", true},
		{"order.1", "topic", "order.*", true},
		{"order.1", "topic", "#.order.*", false},
	} {
		d := &diagnosis{ladder: l, snapshot: snapshot.New()}
		d.snapshot.Bindings[l.DeliveryExchange()] = []management.Binding{{Destination: "shop", DestinationType: "queue", Key: "*.*.*." + c.destination}}
		d.snapshot.DeadLetterRoutes = snapshot.DeadLetterRoutes{
			Queues: map[string]snapshot.DeadLetteringQueue{"shop": {Exchange: "dead"}},
			Exchanges: map[string]snapshot.DeadLetterExchange{"dead": {
				Exchange: management.Exchange{Name: "dead", Type: c.kind},
				Bindings: []management.Binding{{Destination: "dead", DestinationType: "queue", Key: c.binding}},
			}},
		}
		d.checkDeadLetterKeys()
		assert.Equal(t, c.isLost, len(d.findings) > 0, "%+v", c)
	}
}

func TestKeysOfASplitterAreNoOriginalKeys(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 3})
	require.NoError(t, err)
	d := &diagnosis{ladder: l, snapshot: snapshot.New()}
	reason := func(source string) string {
		return d.keyLossReason("shop", snapshot.DeadLetteringQueue{Bindings: []management.Binding{{Source: source, Key: "0.0.0.order"}}})
	}
	assert.NotEmpty(t, reason("events"))
	assert.Empty(t, reason(entry.Of("other.3x1s", "shop").Splitter()))
	assert.Empty(t, reason(entry.Of("other.3x1s", "shop").Presence()))
}
