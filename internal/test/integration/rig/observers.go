package rig

import (
	"bytes"
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/patience"
)

// Handled is an observer that records the events of a consumer's messages.
type Handled struct {
	ladder.NopObserver
	mu     sync.Mutex
	events []ladder.HandleEvent
}

// Handled records the event.
func (o *Handled) Handled(_ context.Context, e ladder.HandleEvent) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.events = append(o.events, e)
}

// List returns the events so far.
func (o *Handled) List() []ladder.HandleEvent {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Clone(o.events)
}

// WaitFor waits until n messages have been settled.
func (o *Handled) WaitFor(t *testing.T, n int) []ladder.HandleEvent {
	t.Helper()
	require.Eventually(t, func() bool { return len(o.List()) >= n }, patience.Limit, 10*time.Millisecond, "%d messages settled", n)
	return o.List()
}

// An Outcomes is an observer that records its calls.
type Outcomes struct {
	ladder.NopObserver
	mu     sync.Mutex
	events []ladder.PublishEvent
	names  []string
}

// Published records the event.
func (o *Outcomes) Published(_ context.Context, e ladder.PublishEvent) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.events = append(o.events, e)
}

func (o *Outcomes) name(name string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.names = append(o.names, name)
}

// ConnectionUp records "up".
func (o *Outcomes) ConnectionUp(ladder.ConnectionEvent) { o.name("up") }

// ConnectionLost records "lost".
func (o *Outcomes) ConnectionLost(ladder.ConnectionEvent) { o.name("lost") }

// Blocked records "blocked".
func (o *Outcomes) Blocked(ladder.ConnectionEvent) { o.name("blocked") }

// Unblocked records "unblocked".
func (o *Outcomes) Unblocked(ladder.ConnectionEvent) { o.name("unblocked") }

// Seen returns the events of publishes, and the names of the connection's events.
func (o *Outcomes) Seen() ([]ladder.PublishEvent, []string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return append([]ladder.PublishEvent(nil), o.events...), append([]string(nil), o.names...)
}

// A LockedBuffer collects a logger's output while a test reads it.
type LockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

// Write appends to the buffer.
func (l *LockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

// String returns the output so far.
func (l *LockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// A WatchedConnection has the log and the events of a connection.
type WatchedConnection struct {
	Outcomes
	Log LockedBuffer
}

// Config configures a publisher on a new connection that w watches.
func (w *WatchedConnection) Config(url string, passive bool) ladder.PublisherConfig {
	c := Patient(url)
	c.Observer, c.Logger = w, slog.New(slog.NewTextHandler(&w.Log, nil))
	return ladder.PublisherConfig{Connection: c, Passive: passive}
}

// Fallbacks counts the warnings that delays use the levels.
func (w *WatchedConnection) Fallbacks() int {
	return strings.Count(w.Log.String(), `level=WARN msg="ladder: delays use the levels`)
}

// Publish publishes a message to work, and returns its event.
func (w *WatchedConnection) Publish(t *testing.T, p *ladder.Publisher, delay time.Duration) ladder.PublishEvent {
	t.Helper()
	require.NoError(t, p.PublishDelayed(Unhurried(t), "work", delay, amqp.Publishing{}))
	events, _ := w.Seen()
	return events[len(events)-1]
}
