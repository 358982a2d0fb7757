package consuming_test

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"log/slog"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/dumptest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// This file tests that a program can print all that it gets from the library.

const (
	dumpedPassword   = "the-brokers-password"
	dumpedSigningKey = "the-signing-key-of-these-consumers"
)

// A dumper checks each value that it gets, as an observer and otherwise.
type dumper struct {
	t    *testing.T
	seen sync.Map // has the sources of the values
}

func dump[T any](d *dumper, source string, value T) {
	assert.Empty(d.t, dumptest.Exposed(value, dumpedPassword, dumpedSigningKey), source)
	d.seen.Store(source, true)
}

func (d *dumper) dumpError(source string, err error) {
	assert.Error(d.t, err, source)
	dump(d, source, err)
}

func (d *dumper) await(sources ...string) {
	for _, source := range sources {
		require.Eventually(d.t, func() bool {
			_, seen := d.seen.Load(source)
			return seen
		}, testwait.Limit, 10*time.Millisecond, source)
	}
}

func (d *dumper) Publishing(ctx context.Context, m ladder.OutgoingMessage) context.Context {
	dump(d, "publishing", m)
	return ctx
}

func (d *dumper) Published(_ context.Context, e ladder.PublishEvent) { dump(d, "published", e) }
func (d *dumper) Handled(_ context.Context, e ladder.HandleEvent)    { dump(d, string(e.Outcome), e) }
func (d *dumper) ConnectionUp(e ladder.ConnectionEvent)              { dump(d, "connection up", e) }
func (d *dumper) ConnectionLost(e ladder.ConnectionEvent)            { dump(d, "connection lost", e) }
func (d *dumper) ConnectionClosed(e ladder.ConnectionEvent)          { dump(d, "closed", e) }
func (d *dumper) Blocked(e ladder.ConnectionEvent)                   { dump(d, "blocked", e) }
func (d *dumper) Unblocked(e ladder.ConnectionEvent)                 { dump(d, "unblocked", e) }
func (d *dumper) HoldBackBegan(e ladder.HoldBackEvent)               { dump(d, "hold began", e) }
func (d *dumper) HoldBackEnded(e ladder.HoldBackEvent)               { dump(d, "hold ended", e) }
func (d *dumper) KeyHoldBegan(e ladder.HoldBackEvent)                { dump(d, "key's hold began", e) }

func (d *dumper) KeyHoldEnded(e ladder.HoldBackEvent) { dump(d, "key's hold ended", e) }
func (d *dumper) NotesDropped(e ladder.JournalEvent)  { dump(d, "notes dropped", e) }

func (d *dumper) connection(url string) *ladder.Connection {
	c := fixture.Patient(url)
	c.Observer = d
	c.Logger = slog.New(slog.DiscardHandler)
	return c
}

// userURL returns the URL of a new virtual host, for a user with dumpedPassword.
func (d *dumper) userURL() string {
	broker := brokertest.For(d.t).Broker
	vhost := fixture.VHostOf(d.t, broker.VHost(d.t))
	user := rand.Text()
	require.NoError(d.t, broker.AddUser(testwait.Context(d.t), user, dumpedPassword, vhost, ".*", ".*", ".*"))
	d.t.Cleanup(func() { assert.NoError(d.t, broker.DeleteUser(context.Background(), user)) })
	return broker.UserURL(user, dumpedPassword, vhost)
}

func TestDeliveriesAndEventsAreSafeToPrint(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	d := &dumper{t: t}
	l := fixture.Small(t)
	rabbit := d.connection(d.userURL())
	handle := func(_ context.Context, delivery *ladder.Delivery) error {
		dump(d, "handler", delivery)
		d.dumpError("Nack", delivery.Nack(true, false))
		_, err := json.Marshal(delivery)
		assert.NoError(t, err)
		assert.True(t, reflect.DeepEqual(delivery, new(*delivery)), "a function as the Acknowledger would make a copy unequal")
		if delivery.Attempt == 1 {
			return ladder.UnavailableFor(assert.AnError, time.Millisecond)
		}
		panic(delivery)
	}
	config := ladder.ConsumerConfig{
		Connection:   rabbit,
		Queue:        "plain",
		Destinations: []string{"pay"},
		SigningKey:   dumpedSigningKey,
		Retry:        ladder.FixedSteps{0},
	}
	fixture.Start(t, l, config, handle)
	config.Queue = "keyed"
	config.HandlerTimeout = testwait.Limit
	config.Key = func(delivery *ladder.Delivery) string {
		dump(d, "Key", delivery)
		return "acme"
	}
	fixture.Start(t, l, config, handle)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: rabbit})
	require.NoError(t, p.Publish(testwait.Context(t), "pay", amqp.Publishing{}))
	d.await("connection up", "publishing", "published", "Key", "handler", "retried", "failed")
	d.await("hold began", "hold ended", "key's hold began", "key's hold ended")

	fixture.WaitForCount(t, rabbit.URLs[0], "plain.failed", 1)
	operator, err := ops.New(ops.Config{Ladder: l, Connection: rabbit, AllowUnseenPolicies: true})
	require.NoError(t, err)
	defer operator.Close()
	choose := func(source string) func(*ladder.Delivery) bool {
		return func(delivery *ladder.Delivery) bool {
			dump(d, source, delivery)
			return true
		}
	}
	_, err = operator.ScanFailed(testwait.Context(t), "plain", choose("scan"))
	require.NoError(t, err)
	fixture.WaitForCount(t, rabbit.URLs[0], "keyed.failed", 1)
	_, err = operator.DropFailed(testwait.Context(t), "keyed", "obsolete", choose("drop"))
	require.NoError(t, err)
	d.await("scan", "drop")
}

func TestAnOutageIsSafeToPrint(t *testing.T) {
	t.Parallel()
	d := &dumper{t: t}
	l := fixture.Small(t)
	proxy, url := brokertest.Proxied(t, d.userURL())
	rabbit := d.connection(url)
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: rabbit, Queue: "work", Destinations: []string{"pay"}})
	require.NoError(t, err)
	fixture.StartConsumer(t, consumer, func(ctx context.Context, delivery *ladder.Delivery) error {
		dump(d, "handler", delivery)
		<-ctx.Done()
		return context.Cause(ctx)
	})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: rabbit})
	require.NoError(t, p.Publish(testwait.Context(t), "pay", amqp.Publishing{}))
	d.await("handler")

	proxy.Refuse()
	proxy.Cut()
	d.await("connection lost", "lost")
	short, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	d.dumpError("PublishBatch", p.PublishBatch(short, []ladder.Message{
		{Destination: "pay"},
		{Destination: "pay", Delay: time.Hour},
		{Destination: "#"},
	}))
	isUnhealthy := func() bool { return p.Healthy() != nil && consumer.Healthy() != nil }
	require.Eventually(t, isUnhealthy, testwait.Limit, 10*time.Millisecond)
	d.dumpError("Publisher.Healthy", p.Healthy())
	d.dumpError("Consumer.Healthy", consumer.Healthy())
}

func TestRefusalsAreSafeToPrint(t *testing.T) {
	t.Parallel()
	d := &dumper{t: t}
	l := fixture.Small(t)
	ctx := testwait.Context(t)
	env := brokertest.For(t)
	rabbit := d.connection(env.Broker.UserURL("nobody", dumpedPassword, env.VHost))
	config := ladder.ConsumerConfig{Connection: rabbit, Queue: "work", SigningKey: dumpedSigningKey}
	consumer, err := ladder.NewConsumer(l, config)
	require.NoError(t, err)
	d.dumpError("Run", ladder.Run(ctx, consumer.With(ladder.Mux{}.Handle)))
	p := fixture.Connecting(t, l, ladder.PublisherConfig{Connection: rabbit})
	d.dumpError("Publish", p.Publish(ctx, "pay", amqp.Publishing{}))

	config.Connection = d.connection("amqp://shop:%" + dumpedPassword + "@127.0.0.1:1")
	_, err = ladder.NewConsumer(l, config)
	d.dumpError("NewConsumer", err)

	_, management, _ := strings.Cut(env.Broker.ManagementURL(), "@")
	for source, url := range map[string]string{
		"refused":     "http://nobody:" + dumpedPassword + "@" + management,
		"unreachable": "http://nobody:" + dumpedPassword + "@127.0.0.1:1",
		"ambiguous":   "http://nobody:first@127.0.0.1:1/" + dumpedPassword + "@localhost",
	} {
		operator, err := ops.New(ops.Config{Ladder: l, Connection: fixture.Patient(env.URL), ManagementURL: url})
		require.NoError(t, err)
		_, err = operator.Backlogs(ctx, time.Hour, "work")
		d.dumpError(source, err)
		operator.Close()
	}
}
