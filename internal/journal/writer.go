package journal

import (
	"context"
	"crypto/rand"
	"errors"
	"os"
	"sync"
	"time"

	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/wire"
)

const (
	// batchDelay is how long a batch waits for more notes.
	batchDelay = 200 * time.Millisecond
	// After burst batches that were not full, a writer sends one such batch in each trickle. The
	// time to read a stream depends more on its messages than on their notes.
	partialBatchBurst, partialBatchInterval = 25, 5 * time.Second
	// idleTimeout is how long an unused connection stays open.
	idleTimeout = time.Minute
	// minRetryDelay and maxRetryDelay limit the time between two tries, which doubles.
	minRetryDelay, maxRetryDelay = 250 * time.Millisecond, 30 * time.Second
	// maxReconnectDelay is the longest while the broker cannot be reached.
	maxReconnectDelay = 2 * time.Second
)

// HoldingEvery is how often a consumer repeats that it holds back.
const HoldingEvery = time.Minute

// A Transport takes batches; see [Sender].
type Transport interface {
	Send(ctx context.Context, batch []byte) error
	Close(context.Context)
}

// WriterConfig configures a Writer. The writer's goroutine calls the functions.
type WriterConfig struct {
	Transport Transport
	// Program is the program's name.
	Program string
	// Slack is for the Header.
	Slack float64
	// Patience limits how long Close waits for the last notes.
	Patience time.Duration
	// Greet makes the writer send an empty batch at once, so that a fault shows at the start.
	Greet bool
	// Changed gets the error when a batch has failed twice, and nil when it is confirmed after all.
	Changed func(error)
	// Dropped gets the number of notes that were given up, and why.
	Dropped func(notes int, cause error)
}

// A Writer sends notes in the background. It is safe for concurrent use.
type Writer struct {
	config  WriterConfig
	buffer  buffer
	wake    chan struct{} // holds a token after a batch has begun
	closing chan struct{}
	done    chan struct{}
	cancel  context.CancelFunc

	// These belong to the goroutine.

	header          Header
	burstRefilledAt time.Time // when the writer has its whole burst again
	lastErr         error     // of the last try

	mu           sync.Mutex
	sendingSince time.Time // since when a batch waits for its confirm, or zero
}

var (
	errBufferFull         = errors.New("the stream takes notes too slowly")
	errUnconfirmedAtClose = errors.New("the stream has not confirmed the notes in time: the broker may have an alarm, or the stream no majority")
)

// NewWriter starts a writer. It must be closed.
func NewWriter(config WriterConfig) *Writer {
	program := config.Program
	if host, err := os.Hostname(); err == nil {
		program += " on " + host
	}
	ctx, cancel := context.WithCancel(context.Background())
	w := &Writer{
		config: config, wake: make(chan struct{}, 1), closing: make(chan struct{}), done: make(chan struct{}), cancel: cancel,
		header: Header{Version: Version, Writer: rand.Text()[:16], Program: Text(program), Slack: config.Slack},
	}
	go w.run(ctx)
	return w
}

// Text returns a text as a note has it: valid UTF-8 of at most MaxText bytes.
func Text(s string) string { return wire.Cut(s, MaxText) }

// Add adds a note. It never waits for the broker.
func (w *Writer) Add(n *Note) {
	for _, text := range n.stringFields() {
		*text = Text(*text)
	}
	if w.buffer.add(encodeLine(n)) {
		select {
		case w.wake <- struct{}{}:
		default:
		}
	}
}

// Close sends the remaining notes and disconnects. It gives up at the first error, when ctx ends,
// or when Patience has passed since the call or since the oldest unconfirmed batch was sent. So it
// does not wait for a stream that is known to fail.
func (w *Writer) Close(ctx context.Context) error {
	close(w.closing)
	timeout := w.config.Patience
	w.mu.Lock()
	if !w.sendingSince.IsZero() {
		timeout -= time.Since(w.sendingSince)
	}
	w.mu.Unlock()
	select {
	case <-w.done:
	case <-time.After(timeout):
	case <-ctx.Done():
	}
	w.cancel()
	<-w.done
	return nil
}

func (w *Writer) run(ctx context.Context) {
	defer close(w.done)
	defer w.config.Transport.Close(ctx)
	var batch encodedBatch
	for sendEmpty := w.config.Greet; sendEmpty || w.awaitBatch(ctx); sendEmpty = false {
		if batch = w.buffer.take(); !w.sendWithRetry(ctx, batch) {
			break
		}
		batch = encodedBatch{}
	}
	left := batch.count + w.buffer.takeDropped()
	for w.buffer.length() > 0 {
		left += w.buffer.take().count
	}
	w.reportDropped(left, errUnconfirmedAtClose)
}

// awaitBatch waits until a batch is to be sent. It returns false if the writer closes and has none.
func (w *Writer) awaitBatch(ctx context.Context) bool {
	for w.buffer.length() == 0 {
		select {
		case <-w.wake:
		case <-time.After(idleTimeout):
			w.config.Transport.Close(ctx)
		case <-w.closing:
			return w.buffer.length() > 0
		}
	}
	due := time.After(max(batchDelay, time.Until(w.burstRefilledAt.Add(-(partialBatchBurst-1)*partialBatchInterval))))
	for w.buffer.length() == 1 {
		select {
		case <-w.wake:
		case <-w.closing:
			return true
		case <-due:
			w.burstRefilledAt = time.Now().Add(max(time.Until(w.burstRefilledAt), 0) + partialBatchInterval)
			return true
		}
	}
	return true
}

// sendWithRetry sends a batch until it is confirmed. It returns false if the writer closes before that.
func (w *Writer) sendWithRetry(ctx context.Context, batch encodedBatch) bool {
	w.countDropped()
	w.header.Number++
	w.header.Time = time.Now().UnixMilli()
	body := append(encodeLine(&w.header), batch.text...)
	w.header.Dropped = 0
	for failures, pause, last := 0, minRetryDelay, false; ; pause = min(2*pause, maxRetryDelay) {
		w.setSending(true)
		err := w.config.Transport.Send(ctx, body)
		if err != nil && (last || ctx.Err() != nil) {
			return false
		}
		// One failure is ordinary: after a restart of the broker, or while others declare the stream.
		if err == nil && failures > 1 || err != nil && failures == 1 {
			w.config.Changed(err)
		}
		w.lastErr, failures = err, failures+1
		// A broker that was away says nothing about the stream, and the consumer is back in seconds.
		disconnected := errors.Is(err, session.ErrNotConnected)
		if err == nil || disconnected {
			w.setSending(false)
			pause = min(pause, maxReconnectDelay)
		}
		if err == nil {
			return true
		}
		select {
		case <-time.After(pause):
			w.countDropped()
		case <-w.closing:
			if last = disconnected; !last {
				return false
			}
		}
	}
}

func (w *Writer) setSending(on bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !on {
		w.sendingSince = time.Time{}
	} else if w.sendingSince.IsZero() {
		w.sendingSince = time.Now()
	}
}

// countDropped reports the notes that the buffer has dropped, and tells readers in the next batch.
func (w *Writer) countDropped() {
	dropped := w.buffer.takeDropped()
	w.header.Dropped += dropped
	w.reportDropped(dropped, errBufferFull)
}

func (w *Writer) reportDropped(dropped int, cause error) {
	if w.lastErr != nil {
		cause = w.lastErr
	}
	if dropped > 0 {
		w.config.Dropped(dropped, cause)
	}
}
