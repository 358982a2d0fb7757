package integration_test

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/patience"
)

// newPublisher returns a connected publisher that is closed with the test. It uses holding queues
// where it can.
func newPublisher(tb testing.TB, l *ladder.Ladder, config ladder.PublisherConfig) *ladder.Publisher {
	tb.Helper()
	p := connecting(tb, l, config)
	require.NoError(tb, p.Ping(unhurried(tb)))
	awaitRoute(tb, p, l, config)
	return p
}

// connecting is like newPublisher, but does not wait for the connection.
func connecting(tb testing.TB, l *ladder.Ladder, config ladder.PublisherConfig) *ladder.Publisher {
	tb.Helper()
	p, err := ladder.NewPublisher(l, config)
	require.NoError(tb, err)
	tb.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), patience.Limit)
		defer cancel()
		assert.NoError(tb, p.Close(ctx))
	})
	return p
}

// connect waits for a publisher's connection, or returns why there is none.
func connect(tb testing.TB, l *ladder.Ladder, config ladder.PublisherConfig) error {
	tb.Helper()
	return connecting(tb, l, config).Ping(unhurried(tb))
}

// closePublisher closes a publisher as part of a test.
func closePublisher(t *testing.T, p *ladder.Publisher) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience.Limit)
	defer cancel()
	require.NoError(t, p.Close(ctx))
}

// cutOffPublisher returns a publisher that has lost its connection and cannot reach its broker
// until reconnect is called. It also returns the deliveries for the destination work.
func cutOffPublisher(t *testing.T, l *ladder.Ladder) (p *ladder.Publisher, got *arrivals, reconnect func()) {
	t.Helper()
	direct := brokertest.VHost(t)
	ch := declare(t, l, direct)
	declareBound(t, ch, l, "work", "work")
	got = collect(t, ch, l, "work")
	proxy, through := brokertest.Proxied(t, direct)
	p = newPublisher(t, l, ladder.PublisherConfig{Connection: impatient(nil, through)})
	proxy.Refuse()
	proxy.Cut()
	return p, got, proxy.Pass
}

func make20(t *testing.T) []ladder.Message {
	t.Helper()
	batch := make([]ladder.Message, 20)
	for i := range batch {
		batch[i] = ladder.Message{Destination: "work", Delay: time.Duration(i) * 7 * time.Millisecond}
	}
	return batch
}

func numbered(n int) amqp.Table {
	table := amqp.Table{}
	for i := range n {
		table[strconv.Itoa(i)] = nil
	}
	return table
}

// An outcomes is an observer that records its calls.
type outcomes struct {
	ladder.NopObserver
	mu     sync.Mutex
	events []ladder.PublishEvent
	names  []string
}

func (o *outcomes) Published(_ context.Context, e ladder.PublishEvent) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.events = append(o.events, e)
}

func (o *outcomes) name(name string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.names = append(o.names, name)
}

func (o *outcomes) ConnectionUp(ladder.ConnectionEvent)   { o.name("up") }
func (o *outcomes) ConnectionLost(ladder.ConnectionEvent) { o.name("lost") }
func (o *outcomes) Blocked(ladder.ConnectionEvent)        { o.name("blocked") }
func (o *outcomes) Unblocked(ladder.ConnectionEvent)      { o.name("unblocked") }

func (o *outcomes) seen() ([]ladder.PublishEvent, []string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return append([]ladder.PublishEvent(nil), o.events...), append([]string(nil), o.names...)
}
