package timer_test

import (
	"bytes"
	"context"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

// relay runs a relay until the test ends or calls stop.
func (s *site) relay(publisher *ladder.Publisher, config timer.RelayConfig) (stop func()) {
	s.Helper()
	relay, err := s.timers.NewRelay(s.pool, publisher, config)
	require.NoError(s, err)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- relay.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		require.NoError(s, <-done)
	})
	s.Cleanup(stop)
	return stop
}

// watcher is an Observer that records events.
type watcher struct {
	mu      sync.Mutex
	sent    map[string]int
	failed  map[string]error
	overdue time.Duration
	reports int
}

func newWatcher() *watcher { return &watcher{sent: map[string]int{}, failed: map[string]error{}} }

func (w *watcher) TimerSent(destination string, _ time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.sent[destination]++
}

func (w *watcher) TimerFailed(destination string, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.failed[destination] = err
}

func (w *watcher) TimersWaiting(_ int64, overdue time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.overdue = overdue
	w.reports++
}

func (w *watcher) look(at func() bool) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return at()
}

// stops is a watcher with the optional interfaces.
type stops struct {
	*watcher
	unsendable, paused, skipped atomic.Int64
}

func (s *stops) TimersStopped(unsendable, paused int64) {
	s.unsendable.Store(unsendable)
	s.paused.Store(paused)
}

func (s *stops) RunsSkipped(string) { s.skipped.Add(1) }

// measured runs a relay without a broker, and returns its observer after the first report.
func (s *site) measured() *stops {
	s.Helper()
	observer := &stops{watcher: newWatcher()}
	observer.paused.Store(-1)
	s.relay(newPublisher(s, "amqp://127.0.0.1:1"), timer.RelayConfig{Observer: observer})
	require.Eventually(s, func() bool { return observer.paused.Load() >= 0 }, testwait.Limit, 5*time.Millisecond)
	return observer
}

func (w *watcher) lastOverdue() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.overdue
}

// A backlog is a site with outbox messages for the queue "mail".
type backlog struct {
	*site
	url     string
	channel *amqp.Channel
	total   int
}

func newBacklog(t *testing.T, transactions, each, size int) backlog {
	t.Helper()
	b := backlog{site: newSite(t), url: brokertest.VHost(t), total: transactions * each}
	b.channel = bindQueue(t, b.url)
	for transaction := range transactions {
		all := numbered(transaction, each)
		for i := range all {
			all[i].Body = fmt.Appendf(nil, "%*d", size, i)
		}
		b.scheduleMany(all)
	}
	return b
}

// narrowPublisher returns a publisher whose line to the broker has the given rate.
func (b backlog) narrowPublisher(bytesPerSecond int) *ladder.Publisher {
	b.Helper()
	proxy, through := brokertest.Proxied(b, b.url)
	proxy.Slow(brokertest.Upstream, bytesPerSecond)
	return newPublisher(b, through)
}

// narrowDatabase returns the site with a pool whose line from the database has the given rate.
func (b backlog) narrowDatabase(bytesPerSecond int) *site {
	b.Helper()
	proxy, through := brokertest.Proxied(b, postgrestest.URL(b))
	proxy.Slow(brokertest.Downstream, bytesPerSecond)
	pool, err := pgxpool.New(b.Context(), through)
	require.NoError(b, err)
	b.Cleanup(pool.Close)
	b.Cleanup(proxy.Cut)
	return &site{TB: b.TB, pool: pool, schema: b.schema, timers: b.timers}
}

func (b backlog) await(condition func() bool, what string) {
	b.Helper()
	require.True(b, testwait.Poll(2*testwait.Limit, condition), what)
}

// awaitEmpty waits until all messages are sent, and checks the leases meanwhile.
func (b backlog) awaitEmpty() {
	b.Helper()
	b.await(func() bool {
		require.Zero(b, b.count(`outbox WHERE retry_at > clock_timestamp() + interval '30 s'`), "other relays would reset these leases")
		return b.count("timers")+b.count("outbox") == 0
	}, "the backlog stays")
}

// requireOnceAndInOrder reads the queue. Stop the relays first, so that no duplicate is on its way.
func (b backlog) requireOnceAndInOrder() {
	b.Helper()
	require.NoError(b, b.channel.Publish("", "mail", false, false, amqp.Publishing{ContentType: "end"}))
	deliveries, err := b.channel.ConsumeWithContext(testwait.Context(b), "mail", "", true, false, false, false, nil)
	require.NoError(b, err)
	arrived, next := 0, map[string]int{} // by transaction
	for d := range deliveries {
		if d.ContentType == "end" {
			break
		}
		require.Equal(b, strconv.Itoa(next[d.ContentType]), string(bytes.TrimSpace(d.Body)), "transaction %s", d.ContentType)
		next[d.ContentType]++
		arrived++
	}
	require.Equal(b, b.total, arrived)
}

// awaitClaim waits until a relay has begun to claim.
func (b backlog) awaitClaim() {
	b.Helper()
	b.await(func() bool { return b.count(`timers WHERE xmax <> '0'`)+b.count("outbox") > 0 }, "nothing is claimed")
}

func (b backlog) declareExchangeAndSend() {
	b.Helper()
	require.NoError(b, b.channel.ExchangeDeclare("late", amqp.ExchangeFanout, true, false, false, false, nil))
	require.NoError(b, b.channel.QueueBind("mail", "", "late", false, nil))
	for range 3 {
		b.relay(newPublisher(b, b.url), timer.RelayConfig{})
	}
	b.awaitEmpty()
	b.await(func() bool { // the messages pass the exchange's entry queue after their confirm
		q, err := b.channel.QueueDeclarePassive("mail", true, false, false, false, nil)
		return err == nil && q.Messages >= b.total
	}, "messages are missing")
	b.requireOnceAndInOrder()
}

// linesOf takes the lines that a log has received so far.
func linesOf(logged brokertest.Log) (lines []string) {
	for len(logged) > 0 {
		lines = append(lines, <-logged)
	}
	return lines
}
