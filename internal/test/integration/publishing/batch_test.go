package publishing_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/rig"
	"github.com/rabbitladder/ladder/internal/test/patience"
)

// TestBatchOutlastsTheTimeout sends a batch that takes several times the publisher's Timeout,
// because the network is slow. All messages go to one level, so most of them wait for others.
//
// A busy broker can confirm nothing for a whole Timeout, and the batch must then fail. Only after
// such a silence does the test start again, with a longer Timeout and a slower network.
func TestBatchOutlastsTheTimeout(t *testing.T) {
	t.Parallel()
	batch := make([]ladder.Message, 1_500)
	for i := range batch {
		batch[i] = ladder.Message{Destination: "work", Delay: time.Hour}
		batch[i].Publishing.Body = make([]byte, 1<<10)
	}
	for scale := 1; ; scale *= 2 {
		timeout, o := time.Duration(scale)*2*time.Second, &silences{}
		proxy, through := brokertest.Proxied(t, brokertest.VHost(t))
		c := rig.ConnectionTo(through)
		c.Observer = o
		p := rig.NewPublisher(t, isolated(t), ladder.PublisherConfig{Connection: c, Timeout: timeout})
		require.NoError(t, p.Ping(patience.Context(t)))
		proxy.Slow(brokertest.Upstream, (1<<18)/scale)
		began := time.Now()
		err := p.PublishBatch(context.Background(), batch)
		silence := o.longestSilence()
		if errors.Is(err, context.DeadlineExceeded) && silence >= timeout-timeout/10 && timeout < patience.Limit/4 {
			t.Logf("no confirm for %v with a Timeout of %v: starting again", silence, timeout)
			continue
		}
		require.NoError(t, err, "the longest silence was %v, and the Timeout %v", silence, timeout)
		require.Greater(t, time.Since(began), 2*timeout, "the batch was too fast to show anything")
		return
	}
}

// silences is an observer that measures the longest wait for an outcome, up to the first failure.
// It hears of an outcome just before the batch does, so its measure can be slightly short.
type silences struct {
	ladder.NopObserver
	mu      sync.Mutex
	last    time.Time
	longest time.Duration
	failed  bool
}

func (o *silences) Publishing(ctx context.Context, _ ladder.OutgoingMessage) context.Context {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.last = time.Now() // the Timeout starts when all messages are prepared
	return ctx
}

func (o *silences) Published(_ context.Context, e ladder.PublishEvent) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if now := time.Now(); !o.failed {
		o.last, o.longest, o.failed = now, max(o.longest, now.Sub(o.last)), e.Err != nil
	}
}

func (o *silences) longestSilence() time.Duration {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.longest
}

// TestFaultBatchPastADeadQueue has a level queue that does not answer among others that do.
func TestFaultBatchPastADeadQueue(t *testing.T) {
	t.Parallel()
	broker := brokertest.Controlled(t)
	l, url := isolated(t), broker.VHost(t)
	rig.Declare(t, l, url)
	resume := suspendQueue(t, broker, url, l.Level(2))
	p := rig.NewPublisher(t, l, ladder.PublisherConfig{Connection: rig.ConnectionTo(url), Passive: true, Timeout: 2 * time.Second})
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
	p := rig.NewPublisher(t, isolated(t), ladder.PublisherConfig{Connection: rig.ConnectionTo(through), Timeout: time.Second})
	proxy.Refuse()
	proxy.Cut()
	ended := make(chan error, 1)
	go func() { ended <- p.PublishBatch(context.Background(), crowded()) }()
	var failed *ladder.BatchError
	require.ErrorAs(t, rig.Receive(t, ended), &failed)
	assert.Len(t, failed.Failed, 11_000)
	for _, f := range failed.Failed {
		require.ErrorIs(t, f.Err, ladder.ErrNotConnected)
	}
}

// TestCloseWaitsForABatch closes the publisher while most messages of a batch wait for their turn.
func TestCloseWaitsForABatch(t *testing.T) {
	t.Parallel()
	o := &rig.Outcomes{}
	p := rig.NewPublisher(t, isolated(t), ladder.PublisherConfig{Connection: brokertest.Steered(&ladder.Connection{URLs: []string{brokertest.VHost(t)}, Observer: o})})
	ended := make(chan error, 1)
	go func() { ended <- p.PublishBatch(context.Background(), crowded()) }()
	require.Eventually(t, func() bool { events, _ := o.Seen(); return len(events) > 0 }, patience.Limit, time.Millisecond)
	rig.ClosePublisher(t, p)
	require.NoError(t, rig.Receive(t, ended))
}

// crowded returns more messages than a publisher has in flight at a time.
func crowded() []ladder.Message {
	return slices.Repeat([]ladder.Message{{Destination: "work", Delay: time.Hour}}, 11_000)
}
