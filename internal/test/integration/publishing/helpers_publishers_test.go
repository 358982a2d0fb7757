package publishing_test

import (
	"strconv"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

// connect waits for a publisher's connection, or returns why there is none.
func connect(tb testing.TB, l *ladder.Ladder, config ladder.PublisherConfig) error {
	tb.Helper()
	return fixture.Connecting(tb, l, config).Ping(fixture.Unhurried(tb))
}

// cutOffPublisher returns a publisher that has lost its connection and cannot reach its broker
// until reconnect is called. It also returns the deliveries for the destination work.
func cutOffPublisher(t *testing.T, l *ladder.Ladder) (p *ladder.Publisher, got *fixture.Arrivals, reconnect func()) {
	t.Helper()
	direct := brokertest.VHost(t)
	ch := fixture.Declare(t, l, direct)
	fixture.DeclareBound(t, ch, l, "work", "work")
	got = fixture.Collect(t, ch, l, "work")
	proxy, through := brokertest.Proxied(t, direct)
	p = fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Impatient(nil, through)})
	proxy.Refuse()
	proxy.Cut()
	return p, got, proxy.Pass
}

func numbered(n int) amqp.Table {
	table := amqp.Table{}
	for i := range n {
		table[strconv.Itoa(i)] = nil
	}
	return table
}
