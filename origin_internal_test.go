package ladder

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/confirm"
	"github.com/rabbitladder/ladder/internal/pattern"
	"github.com/rabbitladder/ladder/internal/wire"
)

// TestKeptKeysMatchNoBinding compares with the topology. A match would make a retry early, or
// double it.
func TestKeptKeysMatchNoBinding(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(1, 2))
	kept := 0
	for range 3000 {
		l, err := New(Config{Levels: 1 + r.IntN(6)})
		require.NoError(t, err)
		words := make([]string, r.IntN(8))
		for i := range words {
			words[i] = []string{"0", "1", "order", "order", "", "*"}[r.IntN(6)]
		}
		key, way := strings.Join(words, "."), append([]string{l.delivery}, l.levels[:r.IntN(len(l.levels)+1)]...)
		out := &outgoing{ladder: l, originalKeys: []string{key}, Message: confirm.Message{Exchange: way[len(way)-1]}}
		if len(out.bccKeys()) == 0 {
			continue
		}
		kept++
		bound, err := l.BindingKey("order")
		require.NoError(t, err)
		for _, b := range append(l.Topology().Bindings, Binding{Source: l.delivery, Key: bound}) {
			require.False(t, slices.Contains(way, b.Source) && pattern.Matches(b.Key, key), "%q from %s matches %+v", key, out.Exchange, b)
		}
	}
	assert.Greater(t, kept, 500)
}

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
	d = parse("invoice") // an earlier version has retried a message with a forwarded header
	assert.Equal(t, []any{retry.Exchange, retry.Key, uint8(0)}, []any{d.Exchange, d.RoutingKey, d.Priority})
}

func TestOnlyAPasswordProvesAUser(t *testing.T) {
	t.Parallel()
	d, origin := &amqp.Delivery{Body: []byte("10 euros")}, &wire.Origin{User: "alice"}
	signer := func(url string) wire.Signer { return (&Connection{URLs: []string{url}}).signer() }
	origin.Proof = signer("amqp://billing:secret@one").Proof(origin, d)
	assert.True(t, signer("amqp://billing:secret@two").Believes(origin, d))
	assert.False(t, signer("amqp://billing:other@one").Believes(origin, d))
	assert.Empty(t, signer("amqps://one?auth_mechanism=external").Proof(origin, d), "the default password is no secret")
}
