package publishing_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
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

// requireWorks sends a message through every level and checks that it arrives.
func requireWorks(t *testing.T, l *ladder.Ladder, url string) {
	t.Helper()
	ch := fixture.OpenChannel(t, url)
	fixture.DeclareBound(t, ch, l, "works", "works")
	got := fixture.Collect(t, ch, l, "works")
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url), Passive: true})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "works", l.Horizon(), amqp.Publishing{}))
	fixture.RequireOnTime(t, got.WaitFor(t, 1))
}

func TestDeclareIsRepeatable(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	l, url := fixture.Small(t), brokertest.VHost(t)
	ch := fixture.Declare(t, l, url)
	require.NoError(t, l.Declare(testwait.Context(t), ch))
	fixture.RequireDeclared(t, l, ch)
	requireWorks(t, l, url)
}

func TestDeclareFromManyAtOnce(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	ctx := testwait.Context(t)
	errs := make([]error, 10)
	var declaring sync.WaitGroup
	for i := range errs {
		ch := fixture.OpenChannel(t, url)
		declaring.Go(func() { errs[i] = l.Declare(ctx, ch) })
	}
	declaring.Wait()
	for _, err := range errs {
		require.NoError(t, err)
	}
	requireWorks(t, l, url)
}

func TestDeclareHealsWhatIsMissing(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	l, url := fixture.Small(t), brokertest.VHost(t)
	ch := fixture.OpenChannel(t, url)
	for _, object := range []struct {
		name   string
		remove func() error
	}{
		{"a level queue", func() error { _, err := ch.QueueDelete(l.Level(2), false, false, false); return err }},
		{"a level exchange", func() error { return ch.ExchangeDelete(l.Level(3), false, false) }},
		{"the delivery exchange", func() error { return ch.ExchangeDelete(l.DeliveryExchange(), false, false) }},
		{"the unroutable exchange", func() error { return ch.ExchangeDelete(l.UnroutableExchange(), false, false) }},
		{"the parking queue", func() error { _, err := ch.QueueDelete(l.ParkingQueue(), false, false, false); return err }},
		{"a binding", func() error {
			b := l.Topology().Bindings[3]
			if b.Target == ladder.ToExchange {
				return ch.ExchangeUnbind(b.Destination, b.Key, b.Source, false, nil)
			}
			return ch.QueueUnbind(b.Destination, b.Key, b.Source, nil)
		}},
	} {
		require.NoError(t, l.Declare(testwait.Context(t), ch), "before removing %s", object.name)
		require.NoError(t, object.remove(), object.name)
	}
	require.NoError(t, l.Declare(testwait.Context(t), ch))
	fixture.RequireDeclared(t, l, ch)
	requireWorks(t, l, url)
}

// declareLevel declares the queue of a level with another value of one argument.
func declareLevel(k int, argument string, value any) func(*ladder.Ladder, *amqp.Channel) error {
	return func(l *ladder.Ladder, ch *amqp.Channel) error {
		q := l.Topology().Queues[1+k] // the parking queue is the first
		q.Arguments[argument] = value
		_, err := ch.QueueDeclare(q.Name, true, false, false, false, q.Arguments)
		return err
	}
}

func TestTopologyMismatch(t *testing.T) {
	t.Parallel()
	brokertest.For(t)
	long := fixture.MustLadder(t, ladder.Config{Name: strings.Repeat("n", 230), Unit: 10 * time.Millisecond, Levels: 5})
	for _, c := range []struct {
		name string
		l    *ladder.Ladder
		make func(l *ladder.Ladder, ch *amqp.Channel) error
		want ladder.TopologyMismatchError
	}{
		{
			"another TTL", fixture.Small(t),
			declareLevel(1, "x-message-ttl", int64(21)),
			ladder.TopologyMismatchError{Kind: "queue", Object: fixture.Small(t).Level(1), Argument: "x-message-ttl", Want: "20", Got: "21"},
		},
		{
			"another leader locator", fixture.Small(t),
			declareLevel(1, "x-queue-leader-locator", "client-local"),
			ladder.TopologyMismatchError{Kind: "queue", Object: fixture.Small(t).Level(1), Argument: "x-queue-leader-locator", Want: "balanced", Got: "client-local"},
		},
		{
			"another queue type", fixture.Small(t),
			func(_ *ladder.Ladder, ch *amqp.Channel) error {
				return fixture.MustLadder(t, ladder.Config{Name: "small", Unit: 10 * time.Millisecond, Levels: 5, QueueType: ladder.Classic}).Declare(testwait.Context(t), ch)
			},
			ladder.TopologyMismatchError{Kind: "queue", Object: fixture.Small(t).ParkingQueue(), Argument: "x-queue-type", Want: "quorum", Got: "classic"},
		},
		{
			"no alternate exchange", fixture.Small(t),
			func(l *ladder.Ladder, ch *amqp.Channel) error {
				return ch.ExchangeDeclare(l.DeliveryExchange(), "topic", true, false, false, false, nil)
			},
			ladder.TopologyMismatchError{Kind: "exchange", Object: fixture.Small(t).DeliveryExchange(), Argument: "alternate-exchange", Want: fixture.Small(t).UnroutableExchange(), Got: "none"},
		},
		{
			"another exchange type", fixture.Small(t),
			func(l *ladder.Ladder, ch *amqp.Channel) error {
				return ch.ExchangeDeclare(l.Level(0), "fanout", true, false, false, false, amqp.Table{"alternate-exchange": l.UnroutableExchange()})
			},
			ladder.TopologyMismatchError{Kind: "exchange", Object: fixture.Small(t).Level(0), Argument: "type", Want: "topic", Got: "fanout"},
		},
		{
			"an empty value", fixture.Small(t),
			declareLevel(0, "x-dead-letter-exchange", ""),
			ladder.TopologyMismatchError{Kind: "queue", Object: fixture.Small(t).Level(0), Argument: "x-dead-letter-exchange", Want: fixture.Small(t).DeliveryExchange(), Got: `""`},
		},
		{
			// RabbitMQ truncates its error to 255 bytes, within the name.
			"a message cut short", long,
			func(l *ladder.Ladder, ch *amqp.Channel) error {
				_, err := ch.QueueDeclare(l.ParkingQueue(), true, false, false, false, amqp.Table{"x-queue-type": "classic"})
				return err
			},
			ladder.TopologyMismatchError{Kind: "queue", Object: long.ParkingQueue(), Argument: "x-queue-type", Want: "quorum"},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			url := brokertest.VHost(t)
			require.NoError(t, c.make(c.l, fixture.OpenChannel(t, url)))

			check := func(t *testing.T, err error) {
				t.Helper()
				var mismatch *ladder.TopologyMismatchError
				require.ErrorAs(t, err, &mismatch)
				got := ladder.TopologyMismatchError{Kind: mismatch.Kind, Object: mismatch.Object, Argument: mismatch.Argument, Want: mismatch.Want, Got: mismatch.Got}
				assert.Equal(t, c.want, got, err.Error())
				var refused *amqp.Error
				require.ErrorAs(t, err, &refused)
				assert.Equal(t, amqp.PreconditionFailed, refused.Code)
			}
			check(t, c.l.Declare(testwait.Context(t), fixture.OpenChannel(t, url)))
			check(t, connect(t, c.l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)}))
		})
	}
}

func TestBind(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	l, url := fixture.Small(t), brokertest.VHost(t)
	ch := fixture.Declare(t, l, url)
	_, err := ch.QueueDeclare("work", true, false, false, false, nil)
	require.NoError(t, err)

	err = l.Bind(testwait.Context(t), ch, "work", "first", "bad.#", "second", "")
	require.ErrorIs(t, err, ladder.ErrInvalidDestination)
	assert.ErrorContains(t, err, `"bad.#"`)
	assert.NotContains(t, err.Error(), "first")
	got := fixture.Collect(t, fixture.OpenChannel(t, url), l, "work")
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	require.NoError(t, p.PublishBatch(testwait.Context(t), []ladder.Message{{Destination: "first"}, {Destination: "second"}}))
	got.WaitFor(t, 2)

	require.NoError(t, l.Unbind(testwait.Context(t), ch, "work", "first", "first"))
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "first", 0, amqp.Publishing{}))
	fixture.WaitForCount(t, url, l.ParkingQueue(), 1)

	err = l.Bind(testwait.Context(t), ch, "no such queue", "third", "fourth")
	require.ErrorIs(t, err, ladder.ErrTopologyMissing)
	assert.ErrorContains(t, err, "no such queue")
	exchanges, err := brokertest.For(t).Broker.Exchanges(testwait.Context(t), fixture.VHostOf(t, url))
	require.NoError(t, err)
	assert.NotContains(t, exchanges, l.EntryQueue("no such queue"))
}

func TestRemove(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	brokertest.UseLevels(t, url) // AMQP cannot count held messages
	ch := fixture.OpenChannel(t, url)
	require.NoError(t, fixture.Internals.RemoveIfEmpty(testwait.Context(t), l, ch), "a ladder that is not there")

	require.NoError(t, l.Declare(testwait.Context(t), ch))
	_, err := ch.QueueDelete(l.Level(1), false, false, false)
	require.NoError(t, err)
	require.NoError(t, fixture.Internals.RemoveIfEmpty(testwait.Context(t), l, ch), "a part of a ladder")
	fixture.RequireGone(t, l, url)

	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "nobody", 0, amqp.Publishing{}))
	fixture.WaitForCount(t, url, l.ParkingQueue(), 1)
	var notEmpty *ladder.NotEmptyError
	require.ErrorAs(t, fixture.Internals.RemoveIfEmpty(testwait.Context(t), l, ch), &notEmpty)
	assert.Equal(t, map[string]int{l.ParkingQueue(): 1}, notEmpty.Messages)
	assert.ErrorContains(t, notEmpty, l.ParkingQueue())
	fixture.RequireDeclared(t, l, ch)

	require.NoError(t, l.Remove(testwait.Context(t), ch, ladder.Force()))
	fixture.RequireGone(t, l, url)
}

// Due messages that are stuck in a quorum queue look like no messages.
func TestRemoveNeedsForceForQuorumQueues(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	ch := fixture.Declare(t, l, url)
	err := l.Remove(testwait.Context(t), ch)
	require.ErrorIs(t, err, ladder.ErrQuorumQueues)
	assert.ErrorContains(t, err, "Operator.Remove")
	fixture.RequireDeclared(t, l, ch)
}

func TestRemoveDeletesClassicQueuesIfEmpty(t *testing.T) {
	t.Parallel()
	l := fixture.MustLadder(t, ladder.Config{Unit: time.Hour, Levels: 3, QueueType: ladder.Classic})
	url := brokertest.VHost(t)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "later", time.Hour, amqp.Publishing{}))
	ch := fixture.OpenChannel(t, url)
	require.ErrorAs(t, l.Remove(testwait.Context(t), ch), new(*ladder.NotEmptyError))

	_, err := ch.QueuePurge(l.Level(0), false)
	require.NoError(t, err)
	require.NoError(t, l.Remove(testwait.Context(t), ch))
	fixture.RequireGone(t, l, url)
}

// TestFaultLongRemoveWhileMessagesMove checks that the broker can still dead-letter afterwards.
// When queues were deleted while messages moved, RabbitMQ 4.3 stopped dead-lettering from all
// quorum queues, about every second time.
func TestFaultLongRemoveWhileMessagesMove(t *testing.T) {
	t.Parallel()
	const rounds, messages = 8, 5000
	broker := brokertest.Private(t)
	url := broker.URL(broker.LastingVHost(t))
	ch := fixture.OpenChannel(t, url)
	_, err := ch.QueueDeclare("work", true, false, false, false, amqp.Table{"x-queue-type": "quorum"})
	require.NoError(t, err)
	l := fixture.MustLadder(t, ladder.Config{Name: "moving", Unit: time.Millisecond, Levels: 10})
	for range rounds {
		p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
		require.NoError(t, l.Bind(testwait.Context(t), ch, "work", "work"))
		batch := make([]ladder.Message, messages)
		for i := range batch {
			batch[i] = ladder.Message{Destination: "work", Delay: rand.N(l.Horizon())}
		}
		require.NoError(t, p.PublishBatch(testwait.Context(t), batch))
		require.NoError(t, p.Close(testwait.Context(t)))
		require.NoError(t, l.Remove(testwait.Context(t), ch, ladder.Force()))
	}

	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	fixture.DeclareBound(t, ch, l, "last", "last")
	for range 20 {
		require.NoError(t, p.PublishDelayed(testwait.Context(t), "last", 700*time.Millisecond, amqp.Publishing{}))
	}
	fixture.WaitForCount(t, url, "last", 20)
}

func TestRemoveRefusesWhileALevelWaits(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	l, url := fixture.MustLadder(t, ladder.Config{Name: "slow", Unit: time.Hour, Levels: 3}), brokertest.VHost(t)
	brokertest.UseLevels(t, url)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "later", 3*time.Hour, amqp.Publishing{}))
	ch := fixture.OpenChannel(t, url)
	var notEmpty *ladder.NotEmptyError
	require.ErrorAs(t, fixture.Internals.RemoveIfEmpty(testwait.Context(t), l, ch), &notEmpty)
	assert.Equal(t, map[string]int{l.Level(1): 1}, notEmpty.Messages)
	fixture.RequireDeclared(t, l, ch)
}

func TestRemoveRefusesWhatIsNotTheLadders(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	ch := fixture.OpenChannel(t, url)
	_, err := ch.QueueDeclare(l.Level(0), true, false, false, false, amqp.Table{"x-queue-type": "classic"})
	require.NoError(t, err)
	var mismatch *ladder.TopologyMismatchError
	require.ErrorAs(t, fixture.Internals.RemoveIfEmpty(testwait.Context(t), l, fixture.OpenChannel(t, url)), &mismatch)
	_, err = ch.QueueDeclarePassive(l.Level(0), true, false, false, false, nil)
	require.NoError(t, err, "it is still there")
	require.NoError(t, l.Remove(testwait.Context(t), fixture.OpenChannel(t, url), ladder.Force()))
	fixture.RequireGone(t, l, url)
}

func TestTopologyCallsEndWithTheirContext(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	ch := fixture.OpenChannel(t, url)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for name, call := range map[string]func() error{
		"Declare":       func() error { return l.Declare(ended, ch) },
		"Bind":          func() error { return l.Bind(ended, ch, "work", "work") },
		"Unbind":        func() error { return l.Unbind(ended, ch, "work", "work") },
		"Remove":        func() error { return l.Remove(ended, ch, ladder.Force()) },
		"RemoveIfEmpty": func() error { return fixture.Internals.RemoveIfEmpty(ended, l, ch) },
	} {
		assert.ErrorIs(t, call(), context.Canceled, name)
	}
	fixture.RequireGone(t, l, url)
}

func TestDeclareWithoutPermission(t *testing.T) {
	t.Parallel()
	env := brokertest.For(t)
	l := fixture.Small(t)
	vhost, user := fmt.Sprintf("%s-nobody", env.VHost), "nobody-"+env.VHost
	ctx := testwait.Context(t)
	require.NoError(t, env.Broker.CreateVHost(ctx, vhost))
	t.Cleanup(func() { assert.NoError(t, env.Broker.DeleteVHost(context.Background(), vhost)) })
	require.NoError(t, env.Broker.AddUser(ctx, user, "secret", vhost, "^$", "^$", "^$"))
	t.Cleanup(func() { assert.NoError(t, env.Broker.DeleteUser(context.Background(), user)) })
	url := env.Broker.UserURL(user, "secret", vhost)
	require.ErrorIs(t, l.Declare(ctx, fixture.OpenChannel(t, url)), ladder.ErrAccessRefused)
	err := connect(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	require.ErrorIs(t, err, ladder.ErrAccessRefused)
	assert.NotContains(t, err.Error(), "secret")
}
