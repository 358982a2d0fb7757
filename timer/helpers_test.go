package timer_test

import (
	"cmp"
	"context"
	"crypto/rand"
	"flag"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

// TestMain fixes the seed. RAPID_SEED or -rapid.seed chooses another one, and 0 a random one.
func TestMain(m *testing.M) {
	if err := flag.Set("rapid.seed", cmp.Or(os.Getenv("RAPID_SEED"), "1")); err != nil {
		panic(err)
	}
	if schema := os.Getenv(relaySchema); schema != "" {
		runRelay(schema, os.Getenv(relayDatabase), os.Getenv(relayBroker))
	}
	brokertest.Main(m)
}

// levels is the size of the tests' ladders, in which failed messages wait.
const levels = 4

// A site is a schema for one test.
type site struct {
	testing.TB
	pool   *pgxpool.Pool
	schema string
	timers *timer.Timers
}

func newSite(tb testing.TB) *site {
	tb.Helper()
	return newSiteAt(tb, postgrestest.URL(tb))
}

func newSiteAt(tb testing.TB, url string) *site {
	tb.Helper()
	s := &site{TB: tb, schema: "test_" + strings.ToLower(rand.Text()[:10])}
	config, err := pgxpool.ParseConfig(url)
	require.NoError(tb, err)
	config.MaxConns = 24
	s.pool, err = pgxpool.NewWithConfig(tb.Context(), config)
	require.NoError(tb, err)
	tb.Cleanup(s.pool.Close)
	s.timers, err = timer.New(timer.Config{Schema: s.schema})
	require.NoError(tb, err)
	require.NoError(tb, s.timers.Migrate(tb.Context(), s.pool))
	tb.Cleanup(func() {
		_, err := s.pool.Exec(context.Background(), `DROP SCHEMA `+s.schema+` CASCADE`)
		require.NoError(tb, err)
	})
	return s
}

func (s *site) schedule(t timer.Timer) timer.Scheduled {
	s.Helper()
	scheduled, err := s.timers.Schedule(s.Context(), s.pool, t)
	require.NoError(s, err)
	return scheduled
}

func (s *site) cancel(destination, key string) timer.Verdict {
	s.Helper()
	verdict, err := s.timers.Cancel(s.Context(), s.pool, destination, key)
	require.NoError(s, err)
	return verdict
}

func (s *site) list(destination string, options timer.ListOptions) []timer.Entry {
	s.Helper()
	entries, err := s.timers.List(s.Context(), s.pool, destination, options)
	require.NoError(s, err)
	return entries
}

// count returns the number of rows of a table.
func (s *site) count(table string) int {
	s.Helper()
	var n int
	require.NoError(s, s.pool.QueryRow(s.Context(), `SELECT count(*) FROM `+s.schema+`.`+table).Scan(&n))
	return n
}

// spread changes when all timers are due: the first after delay, the others apart from each other
// in the order of their keys, which are numbers. It returns when the first is due.
func (s *site) spread(delay, apart time.Duration) time.Time {
	s.Helper()
	due := time.Now().Add(delay).Truncate(time.Microsecond)
	_, err := s.pool.Exec(s.Context(), `UPDATE `+s.schema+`.timers SET due = $1::timestamptz + key::int * $2::interval`, due, apart)
	require.NoError(s, err)
	return due
}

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

// A mailbox collects the messages of a consumer.
type mailbox struct {
	mu  sync.Mutex
	got []arrival
}

type arrival struct {
	ladder.Delivery
	at time.Time
}

// newMailbox consumes the messages for the destination "mail".
func newMailbox(tb testing.TB, url string) *mailbox {
	tb.Helper()
	m := new(mailbox)
	consume(tb, url, func(_ context.Context, d *ladder.Delivery) error {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.got = append(m.got, arrival{*d, time.Now()})
		return nil
	})
	return m
}

// all returns the messages so far.
func (m *mailbox) all() []arrival {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.got)
}

// wait waits for n messages and returns all so far.
func (m *mailbox) wait(tb testing.TB, n int) []arrival {
	tb.Helper()
	require.Eventually(tb, func() bool { return len(m.all()) >= n }, testwait.Limit, 5*time.Millisecond)
	return m.all()
}

// A fate says whether a message must be delivered. The zero value allows both.
type fate int

const (
	delivered fate = iota + 1
	undelivered
)

// expect waits until all timers have been sent, and compares the messages with their fates. A
// message must not arrive before it is due.
func (s *site) expect(m *mailbox, fates map[string]fate, due map[string]time.Time) {
	s.Helper()
	require.Eventually(s, func() bool { return s.count("timers")+s.count("outbox") == 0 }, 2*testwait.Limit, 100*time.Millisecond,
		brokertest.LostOrEarly+"timers are left")
	last := s.schedule(timer.Timer{Destination: "mail"}).MessageID
	came := map[string]time.Time{}
	require.Eventually(s, func() bool {
		for _, a := range m.all() {
			if _, again := came[a.MessageId]; !again {
				came[a.MessageId] = a.at
			}
		}
		return !came[last].IsZero()
	}, testwait.Limit, 100*time.Millisecond)
	for id, fate := range fates {
		at, ok := came[id]
		if ok && fate == undelivered {
			s.Errorf("message %s came, but was cancelled or replaced", id)
		}
		if !ok && fate == delivered {
			s.Errorf("%smessage %s did not come", brokertest.LostOrEarly, id)
		}
		if ok && at.Before(due[id]) {
			s.Errorf("%smessage %s came %v early", brokertest.LostOrEarly, id, due[id].Sub(at))
		}
	}
}

// consume handles the messages for the destination "mail" until the test ends.
func consume(tb testing.TB, url string, handler ladder.Handler) {
	tb.Helper()
	consumer, err := ladder.NewConsumer(newLadder(tb), ladder.ConsumerConfig{
		Connection: &ladder.Connection{URLs: []string{url}}, Queue: "mailer", Destinations: []string{"mail"},
		Concurrency: 16, Prefetch: 200, Retry: ladder.ExponentialBackoff{Max: 2 * time.Second, MaxAttempts: -1},
	})
	require.NoError(tb, err)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- consumer.Run(ctx, handler) }()
	tb.Cleanup(func() {
		cancel()
		require.NoError(tb, <-done)
	})
	select {
	case <-consumer.Ready():
	case <-time.After(testwait.Limit):
		tb.Fatal("the consumer is not ready")
	}
}

func newLadder(tb testing.TB) *ladder.Ladder {
	tb.Helper()
	l, err := ladder.New(ladder.Config{Levels: levels})
	require.NoError(tb, err)
	return l
}

func newPublisher(tb testing.TB, url string) *ladder.Publisher {
	tb.Helper()
	p, err := ladder.NewPublisher(newLadder(tb), ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{url}}})
	require.NoError(tb, err)
	tb.Cleanup(func() { require.NoError(tb, p.Close(context.Background())) })
	return p
}

// claim moves all due timers to the outbox, like a relay that dies before it publishes them.
func (s *site) claim(n int) {
	s.Helper()
	tag, err := s.pool.Exec(s.Context(), strings.ReplaceAll(`
WITH gone AS (DELETE FROM schema.timers WHERE due <= now() RETURNING *)
INSERT INTO schema.outbox SELECT gone.*, clock_timestamp() + interval '30 s' FROM gone`, "schema", s.schema))
	require.NoError(s, err)
	require.EqualValues(s, n, tag.RowsAffected())
}
