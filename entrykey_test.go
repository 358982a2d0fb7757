package ladder_test

import (
	"fmt"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/wire"
)

func TestKeyThatAnEntryQueueHasReplaced(t *testing.T) {
	t.Parallel()
	l := mustLadder(t, ladder.Config{Levels: 3})
	other := mustLadder(t, ladder.Config{Levels: 2})
	entered := l.EntryQueue("inbox")
	ofExchange := entry.OfExchange(l.String(), "shop")
	const delayed = "0.1.0.order"
	retry := "0.1.0." + entry.Of(l.String(), "inbox").Address()
	died := func(queue, exchange string, keys ...string) any {
		return wire.Death{Queue: queue, Exchange: exchange, RoutingKeys: keys}.Table()
	}
	left := func(key string) any { return died(entered, l.DeliveryExchange(), key) }
	type parsed struct {
		destination, key string
		attempt          int
	}
	for name, c := range map[string]struct {
		exchange, key string
		deaths        []any
		want          parsed
	}{
		"delayed": {entered, "dead", []any{left(delayed)}, parsed{"order", delayed, 1}},
		"a retry": {entered, "dead", []any{left(retry)}, parsed{"first", "placed", 4}},
		"from another ladder": {
			other.EntryQueue("inbox"), "dead",
			[]any{died(other.EntryQueue("inbox"), other.DeliveryExchange(), "0.1.order")},
			parsed{"order", "0.1.order", 1},
		},
		"for an exchange": {
			ofExchange.Queue(), "dead",
			[]any{died(ofExchange.Queue(), l.DeliveryExchange(), "placed", "0.1.0."+ofExchange.Address())},
			parsed{"placed", "placed", 1},
		},
		"then dead-lettered by its queue": {
			"letters", "dead",
			[]any{died("inbox", entered, "dead"), left(delayed)},
			parsed{"order", "dead", 1},
		},
		"a retry, then dead-lettered by its queue": {
			"letters", "dead",
			[]any{died("inbox", entered, "dead"), left(retry)},
			parsed{"first", "dead", 4},
		},
		"dead-lettered, and never in a ladder": {
			"letters", "dead",
			[]any{died("inbox", "shop", "placed")},
			parsed{"dead", "dead", 1},
		},
		"without a record": {entered, "dead", nil, parsed{"dead", "dead", 1}},
		"with only the record of another entry queue": {
			entered, "dead",
			[]any{died(l.EntryQueue("other"), l.DeliveryExchange(), retry)},
			parsed{"dead", "dead", 1},
		},
		"forged behind the broker's record": {entered, "dead", []any{left(delayed), left(retry)}, parsed{"order", delayed, 1}},
		"forged, with the key intact":       {entered, delayed, []any{left(retry)}, parsed{"order", delayed, 1}},
		"forged, with a malformed key":      {entered, "a.b.c.order", []any{left(retry)}, parsed{"a.b.c.order", "a.b.c.order", 1}},
		"forged, and not through the entry": {l.DeliveryExchange(), "dead", []any{left(retry)}, parsed{"dead", "dead", 1}},
	} {
		headers := amqp.Table{"x-death": c.deaths, ladder.HeaderAttempt: int64(4), ladder.HeaderDestination: "first"}
		origin := wire.Origin{Destination: "first", Routed: true, Exchange: "shop", RoutingKey: "placed"}
		origin.AddTo(headers)
		before := fmt.Sprint(headers)
		d := l.ParseDelivery(amqp.Delivery{Exchange: c.exchange, RoutingKey: c.key, Headers: headers})
		assert.Equal(t, c.want, parsed{d.Destination, d.RoutingKey, d.Attempt}, name)
		assert.NotEqual(t, ofExchange.Queue(), d.Exchange, name)
		assert.Equal(t, before, fmt.Sprint(headers), "%s: the raw message is as it was", name)
	}
}
