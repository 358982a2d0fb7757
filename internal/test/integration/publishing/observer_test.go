package publishing_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/laddertest"
)

type mark struct{}

// A marker is an observer that adds headers to messages and records its calls.
type marker struct {
	ladder.NopObserver
	mark func(m ladder.OutgoingMessage)

	mu        sync.Mutex
	shown     []ladder.OutgoingMessage
	published map[string][]any // by message ID: values from the context of Published
}

func (o *marker) Publishing(ctx context.Context, m ladder.OutgoingMessage) context.Context {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.shown = append(o.shown, m)
	o.mark(m)
	return context.WithValue(ctx, mark{}, "marked "+m.MessageID)
}

func (o *marker) Published(ctx context.Context, e ladder.PublishEvent) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.published == nil {
		o.published = map[string][]any{}
	}
	o.published[e.MessageID] = append(o.published[e.MessageID], ctx.Value(mark{}))
}

func (o *marker) seen() ([]ladder.OutgoingMessage, map[string][]any) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.shown, o.published
}

// markerFor returns a marker that adds the headers that a message's ID asks for.
func markerFor() *marker {
	return &marker{mark: func(m ladder.OutgoingMessage) {
		m.Headers["mark"] = "of " + m.MessageID
		m.Headers["own"] = "changed"
		m.Headers["ladder-attempt"] = int64(7)
		m.Headers["x-death"] = []any{}
		switch m.MessageID {
		case "bad type":
			m.Headers["bad"] = struct{}{}
		case "too large":
			m.Headers["large"] = strings.Repeat("x", 1<<17)
		case "too many":
			for key := range numbered(8177) {
				m.Headers[key] = true
			}
		case "CC":
			m.Headers["CC"] = []any{"other"}
		}
	}}
}

// refusedMarks maps the IDs of messages that are refused because of the added headers to the
// reason.
func refusedMarks() map[string]string {
	return map[string]string{"bad type": `header "bad"`, "too large": "do not fit into a frame", "too many": "headers; the maximum", "CC": "header CC"}
}

// batchOf returns a message for each ID, all with the same headers.
func batchOf(headers amqp.Table, ids ...string) []ladder.Message {
	batch := make([]ladder.Message, len(ids))
	for i, id := range ids {
		batch[i] = ladder.Message{Destination: "work", Delay: 30 * time.Millisecond, Publishing: amqp.Publishing{MessageId: id, Headers: headers, Body: []byte("body")}}
	}
	return batch
}

// publishMarked publishes a batch in which some messages are refused because of the headers that o
// adds, and checks the outcome of each.
func publishMarked(t *testing.T, p *ladder.Publisher, o *marker) {
	t.Helper()
	ids := []string{"first"}
	for id := range refusedMarks() {
		ids = append(ids, id)
	}
	ids = append(ids, "last")
	headers := amqp.Table{"own": "header", "list": []any{"a"}}
	err := p.PublishBatch(testwait.Context(t), batchOf(headers, ids...))
	var failed *ladder.BatchError
	require.ErrorAs(t, err, &failed)
	require.Len(t, failed.Failed, len(refusedMarks()))
	for _, f := range failed.Failed {
		require.ErrorIs(t, f.Err, ladder.ErrInvalidMessage)
		require.ErrorContains(t, f.Err, refusedMarks()[ids[f.Index]])
		require.True(t, ladder.SafeToRetry(f.Err))
		var publish *ladder.PublishError
		require.ErrorAs(t, f.Err, &publish)
		require.Equal(t, ids[f.Index], publish.MessageID)
	}
	require.Equal(t, amqp.Table{"own": "header", "list": []any{"a"}}, headers, "the caller's stay as they are")

	shown, published := o.seen()
	require.Len(t, shown, len(ids))
	for _, m := range shown {
		assert.Equal(t, "work", m.Destination)
		assert.Equal(t, 4, m.BodyBytes)
		assert.WithinDuration(t, time.Now(), m.NotBefore, testwait.Limit)
		assert.NotContains(t, m.Headers, ladder.HeaderNotBefore)
		assert.Equal(t, []any{"marked " + m.MessageID}, published[m.MessageID])
		// Only the observer uses it at this point.
		m.Headers["list"].([]any)[0] = "changed"
	}
}

func TestObserverAddsHeaders(t *testing.T) {
	t.Parallel()
	l, url, got := fixture.Declared(t)
	o := markerFor()
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: o})})
	publishMarked(t, p, o)
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}))
	require.Error(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{MessageId: "refused", Expiration: "1"}))
	list := got.WaitFor(t, 3)
	for _, a := range list {
		assert.Equal(t, "of "+a.MessageId, a.Headers["mark"])
		assert.Equal(t, "changed", a.Headers["own"])
		assert.Equal(t, 1, a.Attempt)
		if a.MessageId == "first" || a.MessageId == "last" {
			assert.Equal(t, []any{"a"}, a.Headers["list"])
		}
	}
	shown, published := o.seen()
	assert.Len(t, shown, 7, "one that is refused is not shown")
	assert.Len(t, shown[6].MessageID, 26, "it is filled in")
	assert.Equal(t, []any{nil}, published["refused"], "a refused message has the caller's context")
}

// TestObserverAddsHeadersInMemory needs no broker. It is here because it shares code with
// TestObserverAddsHeaders.
func TestObserverAddsHeadersInMemory(t *testing.T) {
	t.Parallel()
	laddertest.Run(t, fixture.MustLadder(t, ladder.Config{}), func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
		o := markerFor()
		b.Consume(ladder.ConsumerConfig{Queue: "work", Destinations: []string{"work"}, Retry: ladder.FixedSteps{time.Minute}, Connection: &ladder.Connection{Observer: o}},
			func(_ context.Context, d *ladder.Delivery) error {
				assert.Equal(t, "of "+d.MessageId, d.Headers["mark"])
				if d.Attempt == 1 {
					return fixture.ErrTest
				}
				return nil
			})
		publishMarked(t, b.PublisherWith(ladder.PublisherConfig{Connection: &ladder.Connection{Observer: o}}), o)
		b.Drain()
		assert.Len(t, b.Published(), 4, "each is retried once")
		shown, _ := o.seen()
		assert.Len(t, shown, 6, "what is sent on is not shown again")
	})
}

// TestObserverIsAskedOncePerMessage has a message that is sent twice, because its first connection
// does not confirm it.
func TestObserverIsAskedOncePerMessage(t *testing.T) {
	t.Parallel()
	l, url, got := fixture.Declared(t)
	proxy, through := brokertest.Proxied(t, url)
	o := markerFor()
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: brokertest.Steered(&ladder.Connection{URLs: []string{through}, Observer: o}), Timeout: testwait.Limit})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{MessageId: "first"})) // opens the channel
	got.WaitFor(t, 1)
	proxy.Stall(brokertest.Downstream)
	done := make(chan error, 1)
	ctx := testwait.Context(t)
	go func() { done <- p.PublishDelayed(ctx, "work", 0, amqp.Publishing{MessageId: "m"}) }()
	require.Eventually(t, func() bool { return len(got.List()) > 1 }, testwait.Limit, 10*time.Millisecond)
	proxy.Cut()
	proxy.Pass()
	require.NoError(t, fixture.Receive(t, done))
	require.Eventually(t, func() bool { return len(got.List()) == 3 }, testwait.Limit, 10*time.Millisecond)
	shown, published := o.seen()
	assert.Len(t, shown, 2)
	assert.Equal(t, []any{"marked m"}, published["m"])
	for _, a := range got.List()[1:] {
		assert.Equal(t, "of m", a.Headers["mark"])
	}
}

// A connectionCounter is an observer that counts connections.
type connectionCounter struct {
	ladder.NopObserver
	mu                           sync.Mutex
	up, lost, closed, stillOfAll int
}

func (c *connectionCounter) add(count *int, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	*count++
	c.stillOfAll += n
}

func (c *connectionCounter) ConnectionUp(ladder.ConnectionEvent)     { c.add(&c.up, 1) }
func (c *connectionCounter) ConnectionLost(ladder.ConnectionEvent)   { c.add(&c.lost, -1) }
func (c *connectionCounter) ConnectionClosed(ladder.ConnectionEvent) { c.add(&c.closed, -1) }

func (c *connectionCounter) seen() [4]int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return [4]int{c.up, c.lost, c.closed, c.stillOfAll}
}

func TestEachSessionEndsOnce(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	proxy, through := brokertest.Proxied(t, url)
	c := &connectionCounter{}
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: brokertest.Steered(&ladder.Connection{URLs: []string{through}, Observer: c})})
	stop := fixture.Start(t, l, ladder.ConsumerConfig{Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: c}), Queue: "work"}, func(context.Context, *ladder.Delivery) error { return nil })
	require.Equal(t, [4]int{3, 0, 0, 3}, c.seen())
	proxy.Cut()
	require.Eventually(t, func() bool { return c.seen() == [4]int{4, 1, 0, 3} }, testwait.Limit, 10*time.Millisecond)
	require.NoError(t, stop())
	assert.Equal(t, [4]int{4, 1, 2, 1}, c.seen())
	for range 2 {
		require.NoError(t, p.Close(testwait.Context(t)))
		assert.Equal(t, [4]int{4, 1, 3, 0}, c.seen())
	}
}
