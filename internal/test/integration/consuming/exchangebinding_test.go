package consuming_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/laddertest"
)

// This file tests ConsumerConfig.Bindings.

// A shopSite has a consumer's configuration that binds the queue "billing" to the exchange "shop".
type shopSite struct {
	t      *testing.T
	ladder *ladder.Ladder
	url    string
	ch     *amqp.Channel
	config ladder.ConsumerConfig
	log    fixture.LockedBuffer
	calls  chan string // the routing keys that handle has got
}

func newShopSite(t *testing.T, kind string) *shopSite {
	t.Helper()
	s := &shopSite{
		t:      t,
		ladder: fixture.Small(t),
		url:    brokertest.VHost(t),
		calls:  make(chan string, 1000),
	}
	s.ch = fixture.OpenChannel(t, s.url)
	s.config = ladder.ConsumerConfig{
		Queue:    "billing",
		Bindings: []ladder.ExchangeBinding{{Exchange: "shop", Kind: kind, Key: "order.#"}},
		Retry:    ladder.FixedSteps{30 * time.Millisecond},
	}
	s.connectTo(s.url)
	return s
}

func (s *shopSite) connectTo(url string) {
	s.config.Connection = fixture.Patient(url)
	s.config.Connection.Logger = slog.New(slog.NewTextHandler(&s.log, nil))
}

// connectAs uses the permissions of a consumer without Bindings, plus those in the two patterns.
func (s *shopSite) connectAs(configure, read string) {
	const usual = `^small\.|^billing|^amq\.default$|`
	s.connectTo(fixture.AsUser(s.t, s.url, usual+configure, usual+"^$", usual+read))
}

func (s *shopSite) consumer() *ladder.Consumer {
	c, err := ladder.NewConsumer(s.ladder, s.config)
	require.NoError(s.t, err)
	return c
}

func (s *shopSite) handle(_ context.Context, d *ladder.Delivery) error {
	s.calls <- d.RoutingKey
	return nil
}

// run returns the error of a consumer that must not start.
func (s *shopSite) run() error { return s.consumer().Run(testwait.Context(s.t), s.handle) }

func (s *shopSite) declareShop() {
	require.NoError(s.t, s.ch.ExchangeDeclare("shop", amqp.ExchangeTopic, true, false, false, false, nil))
}

func (s *shopSite) waitFor(what string, holds func() bool) {
	s.t.Helper()
	require.True(s.t, testwait.Poll(testwait.Limit, holds), "%s\n%s", what, &s.log)
}

// waitUntilBound publishes a new key until the handler gets it. The exchange may be missing.
func (s *shopSite) waitUntilBound(key string) {
	s.t.Helper()
	conn := fixture.OpenConnection(s.t, s.url)
	s.waitFor("no message for "+key, func() bool {
		ch, err := conn.Channel()
		require.NoError(s.t, err)
		if ch.ExchangeDeclarePassive("shop", "topic", true, false, false, false, nil) == nil {
			require.NoError(s.t, ch.Publish("shop", key, false, false, amqp.Publishing{}))
			require.NoError(s.t, ch.Close())
		}
		for len(s.calls) > 0 {
			if <-s.calls == key {
				return true
			}
		}
		return false
	})
}

func TestBindingsWorkWithRetriesPatternsAndDelays(t *testing.T) {
	t.Parallel()
	s := newShopSite(t, "topic")
	s.config.Destinations = []string{"invoice.due"}
	failOnce := func(_ context.Context, d *ladder.Delivery) error {
		s.calls <- fmt.Sprint(d.Exchange, " ", d.Destination, " ", d.Attempt)
		return map[int]error{1: fixture.ErrTest}[d.Attempt]
	}
	fixture.Start(t, s.ladder, s.config, ladder.Mux{"order.*": failOnce, "": s.handle}.Handle)
	s.declareShop() // fails unless the exchange is durable and has no arguments
	declareTwinQueue(t, s.url, "audit", nil)
	require.NoError(t, s.ch.QueueBind("audit", "order.#", "shop", false, nil))

	require.NoError(t, s.ch.Publish("shop", "user.created", false, false, amqp.Publishing{}))
	require.NoError(t, s.ch.Publish("shop", "order.paid", false, false, amqp.Publishing{}))
	p := fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: s.config.Connection, Exchange: "shop"})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "order.late", 70*time.Millisecond, amqp.Publishing{}))
	want := []string{"shop order.paid 1", "shop order.paid 2", "shop order.late 1", "shop order.late 2"}
	var got []string
	for range want {
		got = append(got, fixture.Receive(t, s.calls))
	}
	assert.ElementsMatch(t, want, got)
	fixture.WaitForCount(t, s.url, "audit", 2)
	assert.NotContains(t, s.log.String(), "not in Destinations")
}

func TestMissingExchangeHoldsUpNothingElse(t *testing.T) {
	t.Parallel()
	for name, missing := range map[string]string{"short": "shop", "cut in an error": "x" + strings.Repeat("é", 127)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newShopSite(t, "")
			s.config.Bindings = []ladder.ExchangeBinding{{Exchange: missing, Key: "order.#"}, {Exchange: "amq.topic", Key: "#"}}
			c := s.consumer()
			started := make(chan struct{})
			task := ladder.Task(func(context.Context) error { close(started); return nil })
			failOnce := func(ctx context.Context, d *ladder.Delivery) error {
				if d.Attempt == 1 {
					return fixture.ErrTest
				}
				return s.handle(ctx, d)
			}
			ctx, cancel := context.WithCancel(t.Context())
			ended := make(chan error, 1)
			go func() { ended <- ladder.Run(ctx, c.With(failOnce), task) }()
			fixture.Receive(t, started)
			fixture.Start(t, s.ladder, ladder.ConsumerConfig{Connection: s.config.Connection, Queue: "neighbour"}, s.handle)

			require.NoError(t, s.ch.Publish("amq.topic", "retried", false, false, amqp.Publishing{}))
			assert.Equal(t, "retried", fixture.Receive(t, s.calls))
			require.ErrorIs(t, c.Healthy(), ladder.ErrTopologyMissing)
			require.ErrorContains(t, c.Healthy(), "exchange "+missing+"; waiting for it")
			assert.NotContains(t, c.Healthy().Error(), "try `", "no command declares the exchange")
			select {
			case <-c.Ready():
				assert.Fail(t, "the consumer is ready without its binding")
			default:
			}

			require.NoError(t, s.ch.ExchangeDeclare(missing, "fanout", true, false, false, false, nil))
			fixture.Receive(t, c.Ready())
			require.NoError(t, c.Healthy())
			require.NoError(t, s.ch.Publish(missing, "order.paid", false, false, amqp.Publishing{}))
			assert.Equal(t, "order.paid", fixture.Receive(t, s.calls))
			assert.Equal(t, 1, strings.Count(s.log.String(), "level=ERROR"), &s.log)
			assert.NotContains(t, s.log.String(), "not consuming")
			cancel()
			assert.NoError(t, fixture.Receive(t, ended))
		})
	}
}

func TestBindingsReturnAfterADeletedQueueAndAReconnect(t *testing.T) {
	t.Parallel()
	s := newShopSite(t, "")
	s.declareShop()
	proxy, through := brokertest.Proxied(t, s.url)
	s.connectTo(through)
	c := s.consumer()
	fixture.Internals.BinderOf(c).SetRenewInterval(fixture.Never)
	fixture.StartConsumer(t, c, s.handle)

	_, err := s.ch.QueueDelete("billing", false, false, false)
	require.NoError(t, err)
	s.waitUntilBound("order.after-deletion")

	require.NoError(t, s.ch.QueueBind("billing", "unlisted", "shop", false, nil))
	require.NoError(t, s.ch.QueueUnbind("billing", "order.#", "shop", nil))
	proxy.Cut()
	s.waitUntilBound("order.after-reconnect")
	s.waitUntilBound("unlisted")
}

func TestBindingsReturnAfterADeletedExchange(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"", "topic"} {
		t.Run("Kind="+kind, func(t *testing.T) {
			t.Parallel()
			s := newShopSite(t, kind)
			s.declareShop()
			c := s.consumer()
			fixture.Internals.BinderOf(c).SetRenewInterval(300 * time.Millisecond)
			fixture.StartConsumer(t, c, s.handle)

			require.NoError(t, s.ch.ExchangeDelete("shop", false, false))
			if kind == "" {
				s.waitFor("the consumer stays healthy", func() bool { return c.Healthy() != nil })
				s.declareShop()
			}
			s.waitUntilBound("order.after-deletion")

			require.NoError(t, s.ch.ExchangeDelete("shop", false, true))
			s.declareShop()
			// On RabbitMQ 4.3.6, a renewal that meets the deletion can leave a binding that routes nothing.
			require.NoError(t, s.ch.QueueUnbind("billing", "order.#", "shop", nil))
			s.waitUntilBound("order.after-replacement")
			s.waitFor("the consumer stays unhealthy", func() bool { return c.Healthy() == nil })
		})
	}
}

func TestExistingExchangeMayDifferExceptInItsType(t *testing.T) {
	t.Parallel()
	s := newShopSite(t, "direct")
	require.NoError(t, s.ch.ExchangeDeclare("shop", "topic", false, false, false, false, amqp.Table{"alternate-exchange": "other"}))
	err := s.run()
	require.ErrorIs(t, err, ladder.ErrInvalidConfig)
	require.ErrorContains(t, err, `exchange shop has the type "topic", but a binding names the kind "direct"`)

	s.config.Bindings[0].Kind = "topic"
	fixture.Start(t, s.ladder, s.config, s.handle)
	s.waitUntilBound("order.paid")
}

func TestAutoDeleteExchangeIsRefusedWhereItCanBreak(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"", "fanout"} {
		for _, durable := range []bool{false, true} {
			t.Run(fmt.Sprintf("Kind=%s,durable=%t", kind, durable), func(t *testing.T) {
				t.Parallel()
				s := newShopSite(t, kind)
				require.NoError(t, s.ch.ExchangeDeclare("shop", "fanout", durable, true, false, false, nil))
				if !version.MayBreakExchanges(brokertest.For(t).Broker.Version()) {
					fixture.Start(t, s.ladder, s.config, s.handle)
					s.waitUntilBound("order.paid")
					return
				}
				err := s.run()
				require.ErrorIs(t, err, ladder.ErrInvalidConfig)
				assert.ErrorContains(t, err, "exchange shop is auto-delete")
			})
		}
	}
}

func TestBindingsNeedPermissions(t *testing.T) {
	t.Parallel()
	const none = "^$"
	for name, c := range map[string]struct {
		kind, configure, read string
		exists                bool
		refusal               string
	}{
		"only read":            {configure: none, read: "^shop$", exists: true},
		"only read, with Kind": {kind: "topic", configure: none, read: "^shop$", exists: true},
		"no write":             {kind: "topic", configure: "^shop$", read: "^shop$"},
		"no read":              {configure: none, read: none, exists: true, refusal: "read"},
		"no read, missing":     {configure: none, read: none, refusal: "read"},
		"no configure":         {kind: "topic", configure: none, read: "^shop$", refusal: "configure"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newShopSite(t, c.kind)
			if c.exists {
				s.declareShop()
			}
			s.connectAs(c.configure, c.read)
			if c.refusal == "" {
				fixture.Start(t, s.ladder, s.config, s.handle)
				s.waitUntilBound("order.paid")
				return
			}
			err := s.run()
			require.ErrorIs(t, err, ladder.ErrAccessRefused)
			require.ErrorContains(t, err, "exchange shop")
			assert.ErrorContains(t, err, "the user needs "+c.refusal+" permission for that exchange")
			assert.ErrorContains(t, err, `permissions consumer --queue billing --binding 'billing={"exchange":"shop"`)
		})
	}
}

func TestLaddertestMatchesHeadersLikeTheBroker(t *testing.T) {
	t.Parallel()
	messages := map[string]amqp.Table{
		"none":   nil,
		"north":  {"region": "north"},
		"both":   {"region": []byte("north"), "size": int16(3)},
		"text":   {"region": "south", "size": "3"},
		"with x": {"x-tenant": "ann"},
	}
	for name, c := range map[string]struct {
		arguments map[string]any
		want      []string
	}{
		"all":        {map[string]any{"region": "north", "size": 3}, []string{"both"}},
		"any":        {map[string]any{"x-match": "any", "region": "north", "size": 3}, []string{"north", "both"}},
		"presence":   {map[string]any{"size": nil}, []string{"both", "text"}},
		"all-with-x": {map[string]any{"x-match": "all-with-x", "x-tenant": "ann"}, []string{"with x"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newShopSite(t, "")
			s.config.Bindings = []ladder.ExchangeBinding{{Exchange: "shop", Kind: "headers", Arguments: c.arguments}}
			publishAll := func(p *ladder.Publisher) {
				for key, headers := range messages {
					require.NoError(t, p.Publish(context.Background(), key, amqp.Publishing{Headers: headers}))
				}
			}
			requireCalls := func(where string) {
				var got []string
				for len(got) < len(c.want) || len(s.calls) > 0 {
					got = append(got, fixture.Receive(t, s.calls))
				}
				require.ElementsMatch(t, c.want, got, where)
			}
			laddertest.Run(t, s.ladder, func(_ *testing.T, b *laddertest.Broker) {
				b.Consume(s.config, s.handle)
				publishAll(b.PublisherWith(ladder.PublisherConfig{Exchange: "shop"}))
				b.Drain()
			})
			requireCalls("in laddertest")

			require.NoError(t, fixture.Start(t, s.ladder, s.config, s.handle)())
			publishAll(fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: fixture.Patient(s.url), Exchange: "shop"}))
			fixture.WaitForCount(t, s.url, "billing", len(c.want))
			fixture.Start(t, s.ladder, s.config, s.handle)
			requireCalls("on the broker")
		})
	}
}
