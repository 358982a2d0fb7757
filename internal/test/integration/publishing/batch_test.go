package publishing_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// TestBatchOutlastsTheTimeout sends a batch that takes several times the publisher's Timeout,
// because the network is slow. All messages go to one level, so most of them wait for others.
//
// A busy broker can confirm nothing for a whole Timeout, and the batch must then fail. The test
// then starts again, with a longer Timeout and a network that is as much slower. A Timeout that
// limited the whole batch would fail each time. TestBatchTimeoutCountsSilence has the exact rule.
func TestBatchOutlastsTheTimeout(t *testing.T) {
	t.Parallel()
	batch := make([]ladder.Message, 1_500)
	for i := range batch {
		batch[i] = ladder.Message{Destination: "work", Delay: time.Hour}
		batch[i].Publishing.Body = make([]byte, 1<<10)
	}
	for scale := 1; ; scale *= 2 {
		timeout, url := time.Duration(scale)*2*time.Second, brokertest.VHost(t)
		brokertest.UseLevels(t, url) // a held message must be confirmed within ten seconds
		proxy, through := brokertest.Proxied(t, url)
		c := fixture.ConnectionTo(through)
		c.Heartbeat, c.WriteTimeout = testwait.Limit, testwait.Limit
		p := fixture.NewPublisher(t, isolated(t), ladder.PublisherConfig{Connection: c, Timeout: timeout})
		require.NoError(t, p.Ping(testwait.Context(t)))
		proxy.Slow(brokertest.Upstream, (1<<18)/scale)
		began := time.Now()
		err := p.PublishBatch(context.Background(), batch)
		if errors.Is(err, context.DeadlineExceeded) && timeout < testwait.Limit/2 {
			t.Logf("no confirm for %v: starting again", timeout)
			proxy.Pass()
			continue
		}
		require.NoError(t, err, "with a Timeout of %v", timeout)
		require.Greater(t, time.Since(began), 2*timeout, "the batch was too fast to show anything")
		return
	}
}

// TestFaultBatchPastADeadQueue has a level queue that does not answer among others that do.
func TestFaultBatchPastADeadQueue(t *testing.T) {
	t.Parallel()
	broker := brokertest.Controlled(t)
	l, url := isolated(t), broker.VHost(t)
	fixture.Declare(t, l, url)
	resume := suspendQueue(t, broker, url, l.Level(2))
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url), Passive: true, Timeout: 2 * time.Second})
	// More than are in flight at a time, so those behind them must wait for their turn.
	const unanswered = 10_200
	batch := slices.Repeat([]ladder.Message{{Destination: "work", Delay: 4 * time.Hour}}, unanswered)
	batch = append(batch, slices.Repeat([]ladder.Message{{Destination: "work", Delay: time.Hour}}, 200)...)
	var failed *ladder.BatchError
	require.ErrorAs(t, p.PublishBatch(context.Background(), batch), &failed)
	resume()
	for _, f := range failed.Failed {
		require.Equal(t, 4*time.Hour, batch[f.Index].Delay, "message %d: %v", f.Index, f.Err)
		require.ErrorIs(t, f.Err, context.DeadlineExceeded)
	}
	assert.Len(t, failed.Failed, unanswered)
}

// TestBatchWithoutABroker ends soon after one Timeout, however many messages wait.
func TestBatchWithoutABroker(t *testing.T) {
	t.Parallel()
	proxy, through := brokertest.Proxied(t, brokertest.VHost(t))
	p := fixture.NewPublisher(t, isolated(t), ladder.PublisherConfig{Connection: fixture.ConnectionTo(through), Timeout: time.Second})
	proxy.Refuse()
	proxy.Cut()
	ended := make(chan error, 1)
	go func() { ended <- p.PublishBatch(context.Background(), crowded()) }()
	var failed *ladder.BatchError
	require.ErrorAs(t, fixture.Receive(t, ended), &failed)
	assert.Len(t, failed.Failed, 11_000)
	for _, f := range failed.Failed {
		require.ErrorIs(t, f.Err, ladder.ErrNotConnected)
	}
}

// TestCloseWaitsForABatch closes the publisher while most messages of a batch wait for their turn.
func TestCloseWaitsForABatch(t *testing.T) {
	t.Parallel()
	o := &fixture.Outcomes{}
	p := fixture.NewPublisher(t, isolated(t), ladder.PublisherConfig{Connection: brokertest.Steered(&ladder.Connection{URLs: []string{brokertest.VHost(t)}, Observer: o})})
	ended := make(chan error, 1)
	go func() { ended <- p.PublishBatch(context.Background(), crowded()) }()
	require.Eventually(t, func() bool { events, _ := o.Seen(); return len(events) > 0 }, testwait.Limit, time.Millisecond)
	fixture.ClosePublisher(t, p)
	require.NoError(t, fixture.Receive(t, ended))
}

// crowded returns more messages than a publisher has in flight at a time.
func crowded() []ladder.Message {
	return slices.Repeat([]ladder.Message{{Destination: "work", Delay: time.Hour}}, 11_000)
}

// The batch is many times as large as a channel's window, so most messages wait for a slot.
func TestBatchKeepsItsOrder(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	l, url, got := fixture.Declared(t)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	batch := make([]ladder.Message, 1000)
	for i := range batch {
		batch[i].Destination, batch[i].Publishing.Body = "work", fixture.Body(i)
	}
	require.NoError(t, p.PublishBatch(testwait.Context(t), batch))
	for i, arrival := range got.WaitFor(t, len(batch)) {
		require.Equal(t, string(fixture.Body(i)), string(arrival.Body))
	}
}
