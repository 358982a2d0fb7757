package ladder

import (
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/wire"
)

func TestOriginNeedsItsDestination(t *testing.T) {
	t.Parallel()
	l, err := New(Config{})
	require.NoError(t, err)
	retry := l.route(0, l.RetryDestination("billing"))
	parse := func(destination string) *Delivery {
		headers := amqp.Table{HeaderDestination: destination}
		origin := wire.Origin{Destination: "order.created", Routed: true, Exchange: "shop", RoutingKey: "order.created", Priority: 5}
		origin.AddTo(headers)
		return l.ParseDelivery(amqp.Delivery{Exchange: retry.Exchange, RoutingKey: retry.Key, Headers: headers})
	}
	d := parse("order.created")
	assert.Equal(t, []any{"shop", "order.created", uint8(5)}, []any{d.Exchange, d.RoutingKey, d.Priority})
	d = parse("invoice") // a waiting retry can have the forwarded header of another message
	assert.Equal(t, []any{retry.Exchange, retry.Key, uint8(0)}, []any{d.Exchange, d.RoutingKey, d.Priority})
}
