package consuming_test

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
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

// A nodeDialer opens and records the sockets of a Connection that knows all nodes of a cluster.
type nodeDialer struct {
	connection *ladder.Connection
	log        fixture.LockedBuffer

	mu      sync.Mutex
	next    []int // the nodes of the next sockets; after these, the library chooses
	sockets []*nodeSocket
}

func newNodeDialer(urls []string) *nodeDialer {
	d := &nodeDialer{connection: fixture.ConnectionTo(urls...)}
	d.connection.Logger = slog.New(slog.NewTextHandler(&d.log, nil))
	fixture.Internals.SetDial(d.connection, d.dial)
	return d
}

// steer makes the next sockets reach the given nodes, by refusing all others.
func (d *nodeDialer) steer(nodes ...int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.next = append(d.next, nodes...)
}

func (d *nodeDialer) dial(ctx context.Context, network, address string) (net.Conn, error) {
	node := slices.IndexFunc(d.connection.URLs, func(url string) bool { return strings.Contains(url, address+"/") })
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.next) > 0 {
		if node != d.next[0] {
			return nil, errors.New("the test wants another node")
		}
		d.next = d.next[1:]
	}
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	s := &nodeSocket{Conn: conn, node: node, opened: time.Now()}
	d.sockets = append(d.sockets, s)
	return s, nil
}

func (d *nodeDialer) dialed() []*nodeSocket {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.sockets)
}

func (d *nodeDialer) open() []*nodeSocket {
	return slices.DeleteFunc(d.dialed(), func(s *nodeSocket) bool { return !s.isOpen() })
}

// reconnect breaks sockets, and returns their successors when the program has logged in again.
func (d *nodeDialer) reconnect(t *testing.T, sockets []*nodeSocket) []*nodeSocket {
	t.Helper()
	require.NotEmpty(t, sockets)
	logins := func() int { return strings.Count(d.log.String(), "ladder: connected") }
	before, want := len(d.dialed()), logins()+len(sockets)
	for _, s := range sockets {
		_ = s.Close()
	}
	require.Eventually(t, func() bool { return logins() >= want }, testwait.Limit, 10*time.Millisecond, "the program does not reconnect")
	return d.dialed()[before:]
}

// explain prints the program's sockets and its log if the test has failed.
func (d *nodeDialer) explain(t *testing.T, cut time.Time) {
	t.Helper()
	if !t.Failed() {
		return
	}
	for _, s := range d.dialed() {
		t.Logf("node %d: dialed at %+.1f s, kept for %.1f s, still open: %t", s.node, s.opened.Sub(cut).Seconds(), s.lifetime().Seconds(), s.isOpen())
	}
	t.Logf("node %d was cut at %s, and the program logged:\n%s", cutNode, cut.Format(time.TimeOnly), d.log.String())
}

type nodeSocket struct {
	net.Conn

	node   int
	opened time.Time
	closed atomic.Pointer[time.Time]
}

func (s *nodeSocket) Close() error {
	s.closed.CompareAndSwap(nil, new(time.Now()))
	return s.Conn.Close()
}

func (s *nodeSocket) isOpen() bool { return s.closed.Load() == nil }

func (s *nodeSocket) lifetime() time.Duration {
	if s.isOpen() {
		return time.Since(s.opened)
	}
	return s.closed.Load().Sub(s.opened)
}

func withoutNode(sockets []*nodeSocket, node int) []*nodeSocket {
	return slices.DeleteFunc(sockets, func(s *nodeSocket) bool { return s.node == node })
}

// A trackedQueue accounts for each message of a queue. A message's ID is its index in messages.
type trackedQueue struct {
	name      string
	arguments map[string]any

	mu       sync.Mutex
	messages []trackedMessage
	arrivals []time.Time
}

type trackedMessage struct {
	due                time.Time
	confirmed, handled bool
}

func (q *trackedQueue) config(c *ladder.Connection, passive bool) ladder.ConsumerConfig {
	config := ladder.ConsumerConfig{Connection: c, Queue: q.name, Passive: passive}
	if !passive {
		config.Destinations, config.QueueArguments = []string{q.name}, q.arguments
	}
	return config
}

func (q *trackedQueue) add(delay time.Duration) (id int, message amqp.Publishing) {
	q.mu.Lock()
	defer q.mu.Unlock()
	id = len(q.messages)
	// Round drops the monotonic reading, because the broker follows the wall clock.
	q.messages = append(q.messages, trackedMessage{due: time.Now().Add(delay).Round(0)})
	return id, amqp.Publishing{MessageId: strconv.Itoa(id)}
}

func (q *trackedQueue) publish(ctx context.Context, p *ladder.Publisher, delay time.Duration) error {
	id, message := q.add(delay)
	err := p.PublishDelayed(ctx, q.name, delay, message)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.messages[id].confirmed = err == nil
	return err
}

func (q *trackedQueue) handler(t *testing.T) ladder.Handler {
	t.Helper()
	return func(_ context.Context, d *ladder.Delivery) error {
		q.mu.Lock()
		defer q.mu.Unlock()
		m, now := &q.messages[fixture.NumberOf(d)], time.Now()
		assert.False(t, now.Before(m.due), brokertest.LostOrEarly+"message %s of %s came %v early", d.MessageId, q.name, m.due.Sub(now))
		m.handled, q.arrivals = true, append(q.arrivals, now)
		return nil
	}
}

// awaitMessage waits until the consumer has handled a message that was due after a time.
func (q *trackedQueue) awaitMessage(t *testing.T, after time.Time) {
	t.Helper()
	require.Eventually(t, func() bool {
		q.mu.Lock()
		defer q.mu.Unlock()
		return slices.ContainsFunc(q.messages, func(m trackedMessage) bool { return m.handled && m.due.After(after) })
	}, testwait.Limit, 50*time.Millisecond, "the consumer of %s gets no new message", q.name)
}

// longestStandstill returns the longest time without a message, from a time until now.
func (q *trackedQueue) longestStandstill(from time.Time) (longest time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, at := range q.arrivals {
		if at.After(from) {
			longest, from = max(longest, at.Sub(from)), at
		}
	}
	return max(longest, time.Since(from))
}

func (q *trackedQueue) missing() (ids []int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for id, m := range q.messages {
		if m.confirmed && !m.handled {
			ids = append(ids, id)
		}
	}
	return ids
}
