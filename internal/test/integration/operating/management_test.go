package operating_test

import (
	"context"
	"fmt"
	"net/url"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func newManagementClient(tb testing.TB, address string) *management.Client {
	tb.Helper()
	c, err := management.New(management.Config{URL: address})
	require.NoError(tb, err)
	tb.Cleanup(c.Close)
	return c
}

// strangeNames contain characters with a meaning in paths, queries or regular expressions.
var strangeNames = []string{"plain", "a/b", "...", "a?b=c&d", "100%", "%2F", "grüße ✓", "a b", "#", "^[a].*", `\`, ";", "+"}

func TestObjectsOfAnyName(t *testing.T) { //nolint:tparallel // all share a channel
	t.Parallel()
	env := brokertest.For(t)
	conn, err := amqp.Dial(env.URL)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	require.NoError(t, err)
	c := newManagementClient(t, env.Broker.ManagementURL())
	ctx := testwait.Context(t)
	for _, name := range strangeNames {
		t.Run(name, func(t *testing.T) {
			require.NoError(t, ch.ExchangeDeclare(name, "topic", true, false, true, false, amqp.Table{"alternate-exchange": "elsewhere"}))
			_, err := ch.QueueDeclare(name, true, false, false, false, amqp.Table{"x-queue-type": "quorum", "x-message-ttl": int64(1) << 34})
			require.NoError(t, err)
			require.NoError(t, ch.QueueBind(name, "*.key."+name, name, false, nil))

			e, err := c.Exchange(ctx, env.VHost, name)
			require.NoError(t, err)
			assert.Equal(t, management.Exchange{Name: name, Type: "topic", Durable: true, Internal: true, Arguments: management.Definition{"alternate-exchange": "elsewhere"}}, e)
			q, err := c.Queue(ctx, env.VHost, name)
			require.NoError(t, err)
			assert.Equal(t, name, q.Name)
			assert.InDelta(t, int64(1)<<34, q.Arguments["x-message-ttl"], 0)
			bindings, err := c.BindingsFrom(ctx, env.VHost, name)
			require.NoError(t, err)
			require.Len(t, bindings, 1)
			assert.Equal(t, name, bindings[0].Destination)
			assert.Equal(t, "queue", bindings[0].DestinationType)
			assert.Equal(t, "*.key."+name, bindings[0].Key)
		})
	}
}

func TestNamesWithoutAnAddress(t *testing.T) {
	t.Parallel()
	env := brokertest.For(t)
	c := newManagementClient(t, env.Broker.ManagementURL())
	for _, name := range []string{".", ".."} {
		_, err := c.Queue(testwait.Context(t), env.VHost, name)
		require.ErrorIs(t, err, management.ErrNotFound)
		require.ErrorContains(t, err, "no address")
	}
}

func TestVHostsOfAnyName(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	c := newManagementClient(t, broker.ManagementURL())
	ctx := testwait.Context(t)
	for _, name := range []string{"/", "a/b", "100% ?#"} {
		vhost := name
		if name != "/" {
			vhost = fmt.Sprintf("%s %d", name, time.Now().UnixNano())
			require.NoError(t, broker.CreateVHost(ctx, vhost))
			t.Cleanup(func() { assert.NoError(t, broker.DeleteVHost(context.Background(), vhost)) })
		}
		e, err := c.Exchange(ctx, vhost, "amq.topic")
		require.NoError(t, err)
		assert.Equal(t, "topic", e.Type)
		_, err = c.Policies(ctx, vhost)
		require.NoError(t, err)
	}
}

func TestListingHasAllPages(t *testing.T) {
	t.Parallel()
	env := brokertest.For(t)
	conn, err := amqp.Dial(env.URL)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	require.NoError(t, err)
	const queues = 530
	for i := range queues {
		_, err := ch.QueueDeclare(fmt.Sprintf("page.%d", i), false, false, true, i%2 == 0, nil)
		require.NoError(t, err)
	}
	c := newManagementClient(t, env.Broker.ManagementURL())
	found, err := c.Queues(testwait.Context(t), env.VHost, `^page\.[0-9]+$`)
	require.NoError(t, err)
	assert.Len(t, found, queues)
	found, err = c.Queues(testwait.Context(t), env.VHost, `^page\.1[0-9]$`)
	require.NoError(t, err)
	assert.Len(t, found, 10)
	found, err = c.Queues(testwait.Context(t), env.VHost, `^no such$`)
	require.NoError(t, err)
	assert.Empty(t, found)
}

func TestWhatIsRefusedSaysWhatIsMissing(t *testing.T) {
	t.Parallel()
	env := brokertest.For(t)
	ctx := testwait.Context(t)
	c := newManagementClient(t, env.Broker.ManagementURL())
	_, err := c.Queue(ctx, env.VHost, "no such queue")
	require.ErrorIs(t, err, management.ErrNotFound)
	_, err = c.Queue(ctx, "no such virtual host", "x")
	require.ErrorIs(t, err, management.ErrNotFound)

	u, err := url.Parse(env.Broker.ManagementURL())
	require.NoError(t, err)
	const secret = "a?secret#pass/word"
	u.User = url.UserPassword("nobody", secret)
	_, err = newManagementClient(t, u.String()).Overview(ctx)
	require.ErrorIs(t, err, management.ErrRefused)
	assert.NotContains(t, err.Error(), "secret")

	user := fmt.Sprintf("user %d", time.Now().UnixNano())
	require.NoError(t, env.Broker.AddUser(ctx, user, secret, env.VHost, ".*", ".*", ".*"))
	t.Cleanup(func() { assert.NoError(t, env.Broker.DeleteUser(context.Background(), user)) })
	u.User = url.UserPassword(user, secret)
	_, err = newManagementClient(t, u.String()).Overview(ctx)
	require.ErrorIs(t, err, management.ErrRefused)
	require.ErrorContains(t, err, "tag management")
	assert.NotContains(t, err.Error(), "secret")
}
