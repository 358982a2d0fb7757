package publishing_test

import (
	"context"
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

// A badge is a login that a program fetches for each connection. Like an expired token, the old one
// keeps its connection but loses its permissions.
type badge struct {
	*testing.T
	url     string
	users   atomic.Int32
	fetched atomic.Int32
}

func newBadge(t *testing.T, url string) *badge {
	t.Helper()
	b := &badge{T: t, url: url}
	b.permit(1, ".*", ".*", ".*")
	b.users.Store(1)
	return b
}

func (b *badge) user(number int32) string {
	return "badge-" + fixture.VHostOf(b.T, b.url) + strings.Repeat("+", int(number))
}

func (b *badge) permit(number int32, configure, write, read string) {
	b.Helper()
	broker := brokertest.For(b.T).Broker
	if b.users.Load() < number {
		b.Cleanup(func() { assert.NoError(b, broker.DeleteUser(context.Background(), b.user(number))) })
	}
	require.NoError(b, broker.AddUser(testwait.Context(b), b.user(number), "secret", fixture.VHostOf(b.T, b.url), configure, write, read))
}

// expire replaces the login by another one.
func (b *badge) expire() {
	b.Helper()
	number := b.users.Load()
	b.permit(number+1, ".*", ".*", ".*")
	b.users.Store(number + 1)
	b.permit(number, "^$", "^$", "^$")
}

func (b *badge) connection(o ladder.Observer) *ladder.Connection {
	return brokertest.Steered(&ladder.Connection{URLs: []string{b.url}, Observer: o, SASL: func(context.Context) ([]amqp.Authentication, error) {
		b.fetched.Add(1)
		return []amqp.Authentication{&amqp.PlainAuth{Username: b.user(b.users.Load()), Password: "secret"}}, nil
	}})
}

// TestPublisherLogsInAgainWhenItsPermissionsEnd also has many publishes at that moment.
func TestPublisherLogsInAgainWhenItsPermissionsEnd(t *testing.T) {
	t.Parallel()
	l, url, got := fixture.Declared(t)
	b := newBadge(t, url)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: b.connection(nil)})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}))
	loginsBefore := b.fetched.Load()
	const rounds = 3
	for range rounds {
		b.expire()
		require.NoError(t, p.PublishBatch(testwait.Context(t), fixture.Make20(t)))
	}
	got.WaitFor(t, 1+rounds*20)
	// A channel can continue with the permissions that RabbitMQ has checked for it before. With
	// holding queues, one channel can carry all of "work". Another destination needs a new one.
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "elsewhere", 50*time.Millisecond, amqp.Publishing{}))
	logins := int(b.fetched.Load() - loginsBefore)
	assert.Positive(t, logins)
	perRound := 2 // one to find out, and one to continue
	if brokertest.UsesHolding(t, l, url) {
		perRound++ // the echo on the new connection logs in too
	}
	assert.LessOrEqual(t, logins, rounds*perRound, "the messages of a batch share their logins")
}

// TestConsumerLogsInAgainWhenItsPermissionsEnd has a handler at work at that moment. Its message
// comes again, as after any lost connection, and retries continue.
func TestConsumerLogsInAgainWhenItsPermissionsEnd(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	b := newBadge(t, url)
	connection := b.connection(nil)
	begun := make(chan context.Context, 10)
	attempts := make(chan int, 10)
	fixture.Start(t, l, ladder.ConsumerConfig{Connection: connection, Queue: "first", Destinations: []string{"first"}, Retry: ladder.ExponentialBackoff{Initial: 10 * time.Millisecond}},
		func(ctx context.Context, d *ladder.Delivery) error {
			begun <- ctx
			if len(begun) == 1 {
				<-ctx.Done()
				return ctx.Err()
			}
			attempts <- d.Attempt
			if d.Attempt == 1 {
				return fixture.ErrTest
			}
			return nil
		})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: connection})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "first", 0, amqp.Publishing{}))
	require.Eventually(t, func() bool { return len(begun) == 1 }, testwait.Limit, time.Millisecond)
	b.expire()

	// Another consumer on the same connection declares, binds and consumes.
	got := make(chan string, 1)
	fixture.Start(t, l, ladder.ConsumerConfig{Connection: connection, Queue: "second", Destinations: []string{"second"}}, func(_ context.Context, d *ladder.Delivery) error {
		got <- string(d.Body)
		return nil
	})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "second", 20*time.Millisecond, amqp.Publishing{Body: []byte("new")}))
	assert.Equal(t, "new", fixture.Receive(t, got))

	assert.Equal(t, 1, fixture.Receive(t, attempts))
	assert.Equal(t, 2, fixture.Receive(t, attempts), "the retry needs a permission, too")
	require.ErrorIs(t, context.Cause(fixture.Receive(t, begun)), ladder.ErrConnectionLost)
}

// TestPermissionGrantedToANewLogin grants the permission only after the broker has refused a message.
func TestPermissionGrantedToANewLogin(t *testing.T) {
	t.Parallel()
	l, url, got := fixture.Declared(t)
	b := newBadge(t, url)
	b.permit(1, "^$", "^$", "^$")
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: b.connection(nil), Passive: true})
	require.ErrorIs(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}), ladder.ErrAccessRefused)
	b.expire()
	require.Eventually(t, func() bool { return p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}) == nil }, testwait.Limit, 50*time.Millisecond)
	got.WaitFor(t, 1)
}

// A topic permission can allow the ladder's routing keys, but not the destination alone.
func TestForbiddenBCCKeyFailsNoMessage(t *testing.T) {
	t.Parallel()
	restricted := func(t *testing.T, write string) (*ladder.Publisher, *fixture.Arrivals) {
		t.Helper()
		l, url, got := fixture.Declared(t)
		vhost := fixture.VHostOf(t, url)
		asUser := fixture.AsUser(t, url, ".*", ".*", ".*")
		require.NoError(t, brokertest.For(t).Broker.PermitTopics(testwait.Context(t), "user-"+vhost, vhost, l.DeliveryExchange(), write, ".*"))
		return fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(asUser)}), got
	}
	t.Run("the first permitted batch keeps its order", func(t *testing.T) {
		t.Parallel()
		p, got := restricted(t, `\.work$`)
		require.ErrorIs(t, p.Publish(testwait.Context(t), "forbidden", amqp.Publishing{}), ladder.ErrAccessRefused, "its test says nothing")
		batch := make([]ladder.Message, 200)
		for i := range batch {
			batch[i] = ladder.Message{Destination: "work", Publishing: amqp.Publishing{MessageId: strconv.Itoa(i)}}
		}
		require.NoError(t, p.PublishBatch(testwait.Context(t), batch))
		for i, d := range got.WaitFor(t, len(batch)) {
			require.Equal(t, strconv.Itoa(i), d.MessageId)
		}
	})
	t.Run("only that key is forbidden", func(t *testing.T) {
		t.Parallel()
		p, got := restricted(t, `^(?!work$)`)
		for range 2 {
			require.NoError(t, p.Publish(testwait.Context(t), "work", amqp.Publishing{}))
		}
		got.WaitFor(t, 2)
	})
}

// TestForbiddenDestinationAmongOthers publishes to a destination without permission a thousand
// times. That must neither replace the connection nor cause many logins.
func TestForbiddenDestinationAmongOthers(t *testing.T) {
	t.Parallel()
	l, url, got := fixture.Declared(t)
	b := newBadge(t, url)
	broker := brokertest.For(t).Broker
	exchanges := fixture.HoldingExchanges(t, l, url)
	for _, x := range l.Topology().Exchanges {
		exchanges = append(exchanges, x.Name)
	}
	for _, exchange := range exchanges {
		require.NoError(t, broker.PermitTopics(testwait.Context(t), b.user(1), fixture.VHostOf(t, url), exchange, `\.work$`, ".*"))
	}
	o := &fixture.Outcomes{}
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: b.connection(o)})
	const each = 1000
	loginsBefore := b.fetched.Load() // with holding queues, the start needs a second login
	began := time.Now()
	ctx := fixture.Unhurried(t)
	var publishing sync.WaitGroup
	for range 10 {
		publishing.Go(func() {
			for i := range each / 10 {
				delay := time.Duration(i%20) * 10 * time.Millisecond
				assert.ErrorIs(t, p.PublishDelayed(ctx, "forbidden", delay, amqp.Publishing{}), ladder.ErrAccessRefused)
				assert.NoError(t, p.PublishDelayed(ctx, "work", delay, amqp.Publishing{}))
			}
		})
	}
	publishing.Wait()
	require.False(t, t.Failed(), "only confirmed messages must arrive")
	got.WaitFor(t, each)
	_, events := o.Seen()
	assert.Equal(t, []string{"up"}, events)
	logins := int(b.fetched.Load() - loginsBefore)
	assert.LessOrEqual(t, logins, 1+int(time.Since(began)/(4*time.Second)), "only a few logins, to make sure")
}
