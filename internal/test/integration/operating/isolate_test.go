package operating_test

import (
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// The destination has a second queue, so nothing would park a message that misses the first.
func TestIsolateNeitherLosesNorDoubles(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, c, ctx := s.ladder, fixture.Patient(s.url), fixture.Unhurried(t)
	fixture.DeclareBound(t, fixture.ChannelOn(t, s.conn), l, "second", boundDestination)
	config := ladder.ConsumerConfig{Connection: c, Queue: boundQueue, Destinations: []string{boundDestination}, Retry: ladder.FixedSteps{0}}
	var got fixture.Arrivals
	fixture.Start(t, l, config, failOnce(&got))
	stop := keepSending(t, fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: c}), boundDestination)
	before := s.exchanges()
	proxy, through := brokertest.Proxied(t, s.url)
	proxy.Slow(brokertest.Upstream, 1500) // messages pass between any two calls
	operator := s.newOperator(func(c *ops.Config) { c.Connection = fixture.Patient(through) })

	for i, how := range []ops.IsolateConfig{checked, undone} {
		done := make(chan error, 1)
		go func() { done <- isolate(ctx, operator, how, boundQueue) }()
		s.until("it has begun", func() bool {
			return len(done) > 0 || slices.Contains(s.exchanges(), string(entry.Of(l.String(), boundQueue).Switching()))
		})
		fixture.Start(t, l, config, failOnce(&got))
		require.NoError(t, <-done)
		s.nextPassEntry(&got, i == 0)
	}
	assert.Zero(t, fixture.AllArrived(t, 2*stop(), &got), "doubled")
	assert.ElementsMatch(t, before, s.exchanges())
}

// Consumers bind nothing until a switchover has ended, so the command's limit must not end it.
func TestFaultIsolateOutlastsASlowCall(t *testing.T) {
	t.Parallel()
	const limit = 10 * time.Second
	s := newSite(t, brokertest.For(t).Broker, brief)
	proxy, through := brokertest.Proxied(t, s.url)
	var stalled atomic.Bool
	operator := s.filtered(func(*http.Request) bool {
		if slices.Contains(s.exchanges(), string(entry.Of(s.ladder.String(), boundQueue).Switching())) && !stalled.Swap(true) {
			proxy.Stall(brokertest.Downstream)
			time.AfterFunc(limit+2*time.Second, proxy.Pass)
		}
		return true
	}, func(c *ops.Config) {
		c.Connection = fixture.Patient(through)
		c.Connection.Heartbeat = testwait.Limit
	}).operator
	require.NoError(t, isolate(deadline.PerCall(fixture.Unhurried(t), limit), operator, forced, boundQueue))
	assert.True(t, stalled.Load())
	s.healthy()
}

// The management API fails while only the bypass leads to the queue: before or after the flip.
func TestInterruptedIsolateCanBeFinishedOrUndone(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		failing string
		finish  bool
	}{"finished": {".delivery/bindings", true}, "undone": {".bypass.", false}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, brokertest.For(t).Broker, brief)
			ctx, got, bypass := fixture.Unhurried(t), s.collect(), entry.Of(s.ladder.String(), boundQueue).Bypass()
			api, err := url.Parse(s.broker.ManagementURL())
			require.NoError(t, err)
			proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: api.Scheme, Host: api.Host})
			proxy.Transport = &http.Transport{DisableKeepAlives: true}
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				exchanges, err := s.broker.Exchanges(ctx, s.vhost)
				assert.NoError(t, err)
				if strings.Contains(r.URL.Path, test.failing) && slices.Contains(exchanges, bypass) {
					assert.ErrorContains(t, isolate(ctx, s.operator, undone, boundQueue), "another operator")
					w.WriteHeader(http.StatusForbidden)
					return
				}
				proxy.ServeHTTP(w, r)
			}))
			defer server.Close()
			api.Host = server.Listener.Addr().String()
			stop := keepSending(t, fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: fixture.Patient(s.url)}), boundDestination)

			failing := s.newOperator(func(c *ops.Config) { c.ManagementURL = api.String() })
			require.ErrorContains(t, isolate(ctx, failing, forced, boundQueue), "run the command again")
			s.nextPassEntry(got, !test.finish)
			if test.finish {
				require.NoError(t, isolate(ctx, s.operator, forced, boundQueue))
			} else {
				require.NoError(t, isolate(ctx, s.operator, undone, boundQueue))
			}
			s.nextPassEntry(got, test.finish)
			assert.Zero(t, fixture.AllArrived(t, stop(), got), "doubled")
			assert.NotContains(t, s.exchanges(), bypass)
		})
	}
}

func TestFaultConsumerStartsAfterAnInterruptedIsolate(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	s.mark(entry.Of(s.ladder.String(), boundQueue).Switching())
	var log fixture.LockedBuffer
	c := fixture.Patient(s.url)
	c.Logger = slog.New(slog.NewTextHandler(&log, nil))
	got, _ := retrying(t, s.ladder, ladder.ConsumerConfig{Connection: c, Queue: boundQueue, Destinations: []string{boundDestination, "added"}})
	sendMany(t, fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: c}), s.ladder, 1, boundDestination, "added")
	fixture.WaitForCount(t, s.url, s.ladder.ParkingQueue(), 1)
	got.WaitFor(t, 2)
	assert.Contains(t, log.String(), "if it was interrupted, run it again")
}

func TestIsolateRefuses(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	ctx, before := fixture.Unhurried(t), s.exchanges()
	s.collect()
	require.ErrorIs(t, s.operator.Unbind(ctx, "", boundDestination), ladder.ErrInvalidConfig)
	require.ErrorIs(t, isolate(ctx, s.operator, checked, boundQueue), ops.ErrOtherConsumers)
	require.ErrorIs(t, isolate(ctx, s.operator, checked, "typo"), ladder.ErrTopologyMissing)
	require.ErrorIs(t, isolate(ctx, s.beside(fixture.Slow()).operator, checked, boundQueue), ladder.ErrTopologyMissing)
	require.ErrorIs(t, isolate(ctx, s.operator, checked, s.ladder.Level(0)), ladder.ErrInvalidConfig)
	require.ErrorIs(t, isolate(ctx, s.newOperator(withoutAPI), checked, boundQueue), ladder.ErrInvalidConfig)
	require.ErrorIs(t, isolate(ctx, s.beside(fixture.Slow(classic)).operator, checked, boundQueue), ladder.ErrInvalidConfig)
	s.do(func(ch *amqp.Channel) error {
		return ch.QueueBind(boundQueue, "#."+boundQueue, s.ladder.DeliveryExchange(), false, nil)
	})
	require.ErrorIs(t, isolate(ctx, s.operator, forced, boundQueue), ladder.ErrInvalidDestination)
	assert.ElementsMatch(t, before, s.exchanges())
}

func TestIsolateAll(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, ctx, ch := s.ladder, fixture.Unhurried(t), fixture.ChannelOn(t, s.conn)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(s.url)})
	_, err := ch.QueueDeclare("temporary", false, false, true, false, nil)
	require.NoError(t, err)
	require.NoError(t, l.Bind(ctx, ch, "temporary", boundDestination))

	queues, err := s.operator.Isolate(ctx, ops.IsolateConfig{All: true})
	require.NoError(t, err)
	assert.Equal(t, []string{boundQueue}, queues)
	require.NoError(t, s.operator.Declare(ctx, ops.ConsumerObjects{Queue: "later"}))
	require.NoError(t, s.operator.Bind(ctx, "later", boundDestination))
	got := fixture.Collect(t, ch, l, boundQueue, "later")
	sendMany(t, p, l, 1, boundDestination)
	s.until("both pass their entries", func() bool { return entered(l, got.List())[1] == 2 })

	queues, err = s.operator.Isolate(ctx, ops.IsolateConfig{All: true, Undo: true})
	require.NoError(t, err)
	assert.Equal(t, []string{boundQueue, "later"}, queues)
	sendMany(t, p, l, 1, boundDestination)
	s.until("both arrive", func() bool { return len(got.List()) == 4 })
	assert.Equal(t, 2, entered(l, got.List())[1])
	assert.NotContains(t, strings.Join(s.exchanges(), " "), "isolated")
}

func TestIsolateAllCoversQueuesThatOthersDeclare(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, ctx, ch := s.ladder, fixture.Unhurried(t), fixture.ChannelOn(t, s.conn)
	for _, queue := range []string{"before", "bind", "declare", "refused", "consumed"} {
		fixture.DeclareBound(t, ch, l, queue)
	}
	fixture.DeclareBound(t, ch, l, "direct", "news")
	_, err := ch.QueueDeclare("temporary", true, false, false, false, amqp.Table{"x-expires": int64(3_600_000)})
	require.NoError(t, err)
	require.NoError(t, s.operator.Bind(ctx, "before", "news"))
	s.isolatingNew()

	got := fixture.Collect(t, ch, l, "consumed") // such a consumer could bind its queue
	for _, queue := range []string{"bind", "direct", "temporary", "consumed"} {
		require.NoError(t, s.operator.Bind(ctx, queue, "news"))
	}
	require.NoError(t, s.operator.Declare(ctx, ops.ConsumerObjects{Queue: "declare", Destinations: []string{"news"}}))
	var log fixture.LockedBuffer
	withoutEntries := s.newOperator(func(c *ops.Config) {
		c.Connection = fixture.Patient(fixture.AsUser(t, s.url, `^(?!.*entry)`, ".*", ".*"))
		c.Connection.Logger = slog.New(slog.NewTextHandler(&log, nil))
	})
	require.NoError(t, withoutEntries.Bind(ctx, "refused", "news"))
	assert.Contains(t, log.String(), "isolate refused")

	want := map[string]bool{"before": false, "bind": true, "declare": true, "direct": false, "temporary": false, "refused": false}
	others := fixture.Collect(t, ch, l, slices.Collect(maps.Keys(want))...)
	want["consumed"] = false
	sendMany(t, fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(s.url)}), l, 1, "news")
	s.until("each queue gets the message", func() bool { return len(got.List())+len(others.List()) >= len(want) })
	isolated := map[string]bool{}
	for _, a := range append(got.List(), others.List()...) {
		isolated[a.From] = a.Exchange == l.EntryQueue(a.From)
	}
	assert.Equal(t, want, isolated)
	for _, f := range s.inspect().Findings {
		assert.NotEqual(t, ops.DestinationDoubled, f.Code, f)
	}
}
