package ladder_test

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/confirm"
	"github.com/rabbitladder/ladder/internal/test/testmemory"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func TestPublisherConfigRefuses(t *testing.T) {
	t.Parallel()
	l := small(t)
	const good = "amqp://localhost"
	for name, c := range map[string]struct {
		config ladder.PublisherConfig
		text   string
	}{
		"no URL":                   {ladder.PublisherConfig{}, "Connection nil"},
		"a malformed URL":          {ladder.PublisherConfig{Connection: connectionTo(good, "amqp://user:se#cret@host")}, "URLs[1]"},
		"another scheme":           {ladder.PublisherConfig{Connection: connectionTo("http://user:secret@host")}, "URLs[0]"},
		"a negative Timeout":       {ladder.PublisherConfig{Connection: connectionTo(good), Timeout: -1}, "Timeout"},
		"a negative size":          {ladder.PublisherConfig{Connection: connectionTo(good), MaxMessageBytes: -1}, "MaxMessageBytes -1"},
		"a password with a slash":  {ladder.PublisherConfig{Connection: connectionTo("amqp://user:123/secret@host")}, "URLs[0]"},
		"a short heartbeat":        {ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{good}, Heartbeat: time.Millisecond}}, "Heartbeat"},
		"a negative dial timeout":  {ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{good}, DialTimeout: -1}}, "DialTimeout"},
		"a negative write timeout": {ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{good}, WriteTimeout: -1}}, "WriteTimeout"},
		"a negative setup timeout": {ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{good}, SetupTimeout: -1}}, "SetupTimeout"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, err := ladder.NewPublisher(l, c.config)
			require.ErrorIs(t, err, ladder.ErrInvalidConfig)
			assert.ErrorContains(t, err, c.text)
			assert.NotContains(t, err.Error(), "cret")
		})
	}
}

type panickingHandler struct{ slog.Handler }

func (panickingHandler) Enabled(context.Context, slog.Level) bool { panic("a logger's panic") }

// TestPanickingLogger uses a logger that panics. The publisher logs in a separate goroutine, where
// a panic would end the process.
func TestPanickingLogger(t *testing.T) {
	t.Parallel()
	p, err := ladder.NewPublisher(small(t), ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{"amqp://127.0.0.1:1"}, Logger: slog.New(panickingHandler{})}})
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	require.ErrorIs(t, p.Ping(ctx), ladder.ErrNotConnected)
	require.NoError(t, p.Close(t.Context()))
}

// TestNothingListens checks that a refused TCP connection is not taken for a refusal by the broker.
func TestNothingListens(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	// It accepts connections and never answers.
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	p, err := ladder.NewPublisher(small(t), ladder.PublisherConfig{Connection: connectionTo("amqp://guest:topsecret@" + listener.Addr().String())})
	require.NoError(t, err)
	err = p.Ping(ctx)
	require.NoError(t, p.Close(t.Context()))
	require.ErrorIs(t, err, ladder.ErrNotConnected)
	assert.NotErrorIs(t, err, ladder.ErrAccessRefused)
	assert.NotContains(t, err.Error(), "topsecret")
}

// A paced sender confirms each message when the duration in its MessageId has passed.
type paced struct{ confirm.Sender }

func (paced) HealthErr(confirm.Setup) error { return nil }

func (paced) Send(ctx context.Context, m *confirm.Message) error {
	m.SignalEnqueued()
	wait, err := time.ParseDuration(m.Publishing.MessageId)
	if err != nil {
		return err
	}
	return await.Sleep(ctx, wait)
}

func TestBatchTimeoutCountsSilence(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		confirms []string
		deadline time.Duration // of the context, if not 0
		takes    time.Duration
		failed   []int
	}{
		"progress":              {confirms: []string{"9s", "18s", "27s", "36s"}, takes: 36 * time.Second},
		"silence at the start":  {confirms: []string{"11s", "12s"}, takes: 10 * time.Second, failed: []int{0, 1}},
		"silence in the middle": {confirms: []string{"9s", "29s", "18s"}, takes: 28 * time.Second, failed: []int{1}},
		"a long deadline":       {confirms: []string{"50s"}, deadline: time.Minute, takes: 50 * time.Second},
		"a short deadline":      {confirms: []string{"9s", "18s"}, deadline: 15 * time.Second, takes: 15 * time.Second, failed: []int{1}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				p, err := internals.NewPublisher(small(t), ladder.PublisherConfig{Timeout: 10 * time.Second}, paced{})
				require.NoError(t, err)
				var batch []ladder.Message
				for _, after := range c.confirms {
					batch = append(batch, ladder.Message{Destination: "work", Publishing: amqp.Publishing{MessageId: after}})
				}
				ctx, began := t.Context(), time.Now()
				if c.deadline > 0 {
					var cancel context.CancelFunc
					ctx, cancel = context.WithTimeout(ctx, c.deadline)
					defer cancel()
				}
				err = p.PublishBatch(ctx, batch)
				assert.Equal(t, c.takes, time.Since(began))
				if c.failed == nil {
					require.NoError(t, err)
					return
				}
				var batchError *ladder.BatchError
				require.ErrorAs(t, err, &batchError)
				var failed []int
				for _, f := range batchError.Failed {
					require.ErrorIs(t, f.Err, context.DeadlineExceeded)
					failed = append(failed, f.Index)
				}
				assert.Equal(t, c.failed, failed)
			})
		})
	}
}

// A slow sender confirms each message after a second, and passes it to a function.
type slow struct {
	paced
	sent func(*confirm.Message)
}

func (s slow) Send(ctx context.Context, m *confirm.Message) error {
	s.sent(m)
	m.SignalEnqueued()
	return await.Sleep(ctx, time.Second)
}

func TestBatchMemoryFollowsTheMessagesInFlight(t *testing.T) { //nolint:paralleltest // it measures memory
	synctest.Test(t, func(t *testing.T) {
		msg := amqp.Publishing{Body: make([]byte, 10_000), Headers: amqp.Table{"logo": make([]byte, 2000)}}
		batch := slices.Repeat([]ladder.Message{{Destination: "work", Delay: time.Second, Publishing: msg}}, 30_000)
		due, before, sent := time.Now().Add(time.Second).UnixMilli(), testmemory.Live(), 0
		p, err := internals.NewPublisher(mustLadder(t, ladder.Config{}), ladder.PublisherConfig{}, slow{sent: func(m *confirm.Message) {
			sent++
			if sent%10_000 == 0 {
				assert.Less(t, testmemory.Live()-before, 40<<20, "at message %d", sent)
				assert.Equal(t, due, m.Publishing.Headers[ladder.HeaderNotBefore], "each delay counts from the call")
			}
		}})
		require.NoError(t, err)
		require.NoError(t, p.PublishBatch(t.Context(), batch))
		assert.Equal(t, len(batch), sent)
	})
}

func TestBatchHasMoreInFlightOnlyForSeveralDestinations(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		exchange, lastDestination string
		rounds                    time.Duration
	}{
		"one destination":          {"", "work", 2},
		"two keys of one exchange": {"events", "other", 2},
		"two destinations":         {"", "other", 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			p, err := internals.NewPublisher(small(t), ladder.PublisherConfig{Exchange: c.exchange}, paced{})
			require.NoError(t, err)
			batch := slices.Concat(pacedBatch(2000, "work", time.Second), pacedBatch(1, c.lastDestination, time.Second))
			began := time.Now()
			require.NoError(t, p.PublishBatch(t.Context(), batch))
			assert.Equal(t, c.rounds*time.Second, time.Since(began), name)
			assert.NoError(t, p.PublishBatch(t.Context(), nil))
		})
	}
}

func pacedBatch(n int, destination string, confirmAfter time.Duration) []ladder.Message {
	msg := amqp.Publishing{MessageId: confirmAfter.String()}
	return slices.Repeat([]ladder.Message{{Destination: destination, Publishing: msg}}, n)
}

// A delayed message needs only a level, even if the queue of its own destination is full.
func TestFullQueueHoldsUpNoDelayedMessageOfABatch(t *testing.T) {
	t.Parallel()
	const delayed = 500
	for name, c := range map[string]struct {
		exchange string
		due      int
		byTime   bool
	}{
		"a delay":           {due: 2500},
		"a time":            {due: 2500, byTime: true},
		"an exchange":       {due: 2500, exchange: "events"},
		"the highest limit": {due: 9500},
	} {
		synctest.Test(t, func(t *testing.T) {
			p, err := internals.NewPublisher(mustLadder(t, ladder.Config{}), ladder.PublisherConfig{Exchange: c.exchange}, paced{})
			require.NoError(t, err)
			later := ladder.Message{Destination: "full", Publishing: amqp.Publishing{MessageId: "1s"}}
			if c.byTime {
				later.At = time.Now().Add(time.Hour)
			} else {
				later.Delay = time.Hour
			}
			batch := slices.Concat(pacedBatch(c.due, "full", time.Hour), slices.Repeat([]ladder.Message{later}, delayed))
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
			defer cancel()
			var batchError *ladder.BatchError
			require.ErrorAs(t, p.PublishBatch(ctx, batch), &batchError)
			assert.Equal(t, c.due, len(batchError.Failed), name) //nolint:testifylint // Len would print all errors
		})
	}
}

// The first message of a batch that is spread over time is often due at once.
func TestOneDueMessageAddsLittleToABatchInFlight(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p, err := internals.NewPublisher(mustLadder(t, ladder.Config{}), ladder.PublisherConfig{}, paced{})
		require.NoError(t, err)
		batch := pacedBatch(6000, "work", time.Second)
		for i := range batch {
			batch[i].Delay = time.Duration(i) * time.Second
		}
		began := time.Now()
		require.NoError(t, p.PublishBatch(t.Context(), batch))
		assert.Equal(t, 3*time.Second, time.Since(began), "three rounds of about 2,000")
	})
}

func TestLongBatchWaitsOnceForADeadQueue(t *testing.T) {
	t.Parallel()
	const stuck, timeout = 11_000, 10 * time.Second
	for name, last := range map[string]ladder.Message{
		"another delay":       {Destination: "dead", Delay: time.Second},
		"another destination": {Destination: "other"},
	} {
		synctest.Test(t, func(t *testing.T) {
			p, err := internals.NewPublisher(mustLadder(t, ladder.Config{}), ladder.PublisherConfig{Timeout: timeout}, paced{})
			require.NoError(t, err)
			last.Publishing.MessageId = "1s"
			began := time.Now()
			err = p.PublishBatch(t.Context(), append(pacedBatch(stuck, "dead", time.Hour), last))
			assert.Equal(t, timeout+time.Second, time.Since(began), name)
			var batchError *ladder.BatchError
			require.ErrorAs(t, err, &batchError)
			assert.Len(t, batchError.Failed, stuck, "the message with %s is sent", name)
		})
	}
}

// An unhealthy sender is a paced one whose connection has a fault.
type unhealthy struct {
	paced
	fault error
}

func (s unhealthy) HealthErr(confirm.Setup) error { return s.fault }

func TestRestOfALongBatchNamesTheFault(t *testing.T) {
	t.Parallel()
	for fault, sentinel := range map[error]error{ladder.ErrBlocked: ladder.ErrBlocked, assert.AnError: ladder.ErrNotConnected} {
		synctest.Test(t, func(t *testing.T) {
			p, err := internals.NewPublisher(small(t), ladder.PublisherConfig{}, unhealthy{fault: fault})
			require.NoError(t, err)
			var batchError *ladder.BatchError
			require.ErrorAs(t, p.PublishBatch(t.Context(), pacedBatch(2001, "work", time.Hour)), &batchError)
			last := batchError.Failed[2000].Err
			for _, want := range []error{fault, sentinel, context.DeadlineExceeded} {
				require.ErrorIs(t, last, want)
			}
			assert.True(t, ladder.SafeToRetry(last))
		})
	}
}

// A routing is a sender that encodes the route and sends nothing.
type routing struct{ confirm.Sender }

func (routing) Send(_ context.Context, m *confirm.Message) (err error) {
	m.Exchange, m.Key, err = m.Path.Route()
	return err
}

// TestPublishAllocations shows that support for an Observer costs nothing without one. Not
// parallel: AllocsPerRun counts the allocations of the whole process.
func TestPublishAllocations(t *testing.T) { //nolint:paralleltest // see above
	p, err := internals.NewPublisher(mustLadder(t, ladder.Config{}), ladder.PublisherConfig{}, routing{})
	require.NoError(t, err)
	ctx := testwait.Context(t)
	msg := amqp.Publishing{MessageId: "m", Timestamp: time.Now(), Headers: amqp.Table{"own": "header"}, Body: []byte("body")}
	// The number without support for an Observer.
	assert.LessOrEqual(t, testing.AllocsPerRun(1000, func() {
		_ = p.PublishDelayed(ctx, "work", 42*time.Second, msg)
	}), 7.0)
}

// Not parallel: AllocsPerRun counts the allocations of the whole process.
func TestPublishAllocationsWithAnObserver(t *testing.T) { //nolint:paralleltest // see above
	config := ladder.PublisherConfig{Connection: &ladder.Connection{Observer: ladder.NopObserver{}}}
	p, err := internals.NewPublisher(mustLadder(t, ladder.Config{}), config, routing{})
	require.NoError(t, err)
	ctx := testwait.Context(t)
	msg := amqp.Publishing{MessageId: "m", Timestamp: time.Now(), Headers: amqp.Table{"own": "header"}, Body: []byte("body")}
	// The number without the guard against panics.
	assert.LessOrEqual(t, testing.AllocsPerRun(1000, func() {
		_ = p.PublishDelayed(ctx, "work", 42*time.Second, msg)
	}), 8.0)
}
