package consuming_test

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"slices"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// secondQueue is a second subscriber. Without one, a message that misses a binding is parked and not
// lost.
const secondQueue = "second"

// bindDirectly binds queues to the delivery exchange.
func bindDirectly(t *testing.T, ch *amqp.Channel, l *ladder.Ladder, destination string, queues ...string) {
	t.Helper()
	key, err := l.BindingKey(destination)
	require.NoError(t, err)
	for _, queue := range queues {
		require.NoError(t, ch.QueueBind(queue, key, l.DeliveryExchange(), false, nil))
	}
}

// awaitRoutes waits until the delivery exchange routes a destination only to the named queues and
// exchanges.
func awaitRoutes(t *testing.T, broker *brokertest.Broker, l *ladder.Ladder, target, destination string, names ...string) {
	t.Helper()
	var got []string
	testwait.Poll(testwait.Limit, func() bool {
		got = boundTo(t, broker, l, target, destination)
		return sameNames(names, got)
	})
	require.ElementsMatch(t, names, got, destination)
}

func sameNames(a, b []string) bool {
	return slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)))
}

func boundTo(t *testing.T, broker *brokertest.Broker, l *ladder.Ladder, target, destination string) (names []string) {
	t.Helper()
	key, err := l.BindingKey(destination)
	require.NoError(t, err)
	path := "/api/exchanges/" + url.PathEscape(fixture.VHostOf(t, target)) + "/" + l.DeliveryExchange() + "/bindings/source"
	request, err := http.NewRequestWithContext(testwait.Context(t), http.MethodGet, broker.ManagementURL()+path, http.NoBody)
	require.NoError(t, err)
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	defer func() { assert.NoError(t, response.Body.Close()) }()
	var bindings []struct {
		Destination string `json:"destination"`
		Key         string `json:"routing_key"`
	}
	require.NoError(t, json.NewDecoder(response.Body).Decode(&bindings))
	for _, b := range bindings {
		if b.Key == key {
			names = append(names, b.Destination)
		}
	}
	return names
}

// recordIn returns a handler that adds each message to got.
func recordIn(got *fixture.Arrivals) ladder.Handler {
	return func(_ context.Context, d *ladder.Delivery) error {
		got.Add(d, "")
		return nil
	}
}

// awaitTraffic waits until each confirmed message has arrived, and returns how many came twice.
func awaitTraffic(t *testing.T, traffic *fixture.Traffic, got *fixture.Arrivals) int {
	t.Helper()
	var missing, doubled []string
	testwait.Poll(testwait.Limit, func() bool {
		missing, doubled = traffic.Compare(got.IDs())
		return len(missing) == 0
	})
	require.Empty(t, missing, brokertest.LostOrEarly+"%d of %d confirmed messages are missing", len(missing), len(traffic.Confirmed()))
	return len(doubled)
}

// awaitMore waits until the broker has confirmed n more messages.
func awaitMore(t *testing.T, traffic *fixture.Traffic, n int) {
	t.Helper()
	want := len(traffic.Confirmed()) + n
	require.Eventually(t, func() bool { return len(traffic.Confirmed()) >= want }, testwait.Limit, 5*time.Millisecond, "the traffic has stopped")
}
