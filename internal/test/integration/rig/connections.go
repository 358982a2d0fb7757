package rig

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/patience"
)

// ConnectionTo returns a new Connection, not shared with other publishers or consumers.
func ConnectionTo(urls ...string) *ladder.Connection {
	return brokertest.Steered(&ladder.Connection{URLs: urls})
}

// Patient returns a connection for operations that don't try again. A busy broker can take longer
// than the default timeouts.
func Patient(url string) *ladder.Connection {
	return brokertest.Steered(&ladder.Connection{URLs: []string{url}, DialTimeout: patience.Limit / 2, WriteTimeout: patience.Limit / 2, SetupTimeout: patience.Limit / 2})
}

// Impatient returns a connection with short timeouts.
func Impatient(o ladder.Observer, urls ...string) *ladder.Connection {
	return brokertest.Steered(&ladder.Connection{
		URLs: urls, Observer: o, Heartbeat: time.Second, DialTimeout: 2 * time.Second, WriteTimeout: time.Second, SetupTimeout: 10 * time.Second,
	})
}

// OpenConnection opens a connection that is closed with the test.
func OpenConnection(tb testing.TB, url string) *amqp.Connection {
	tb.Helper()
	conn, err := amqp.DialConfig(url, amqp.Config{Heartbeat: 10 * time.Second})
	require.NoError(tb, err)
	tb.Cleanup(func() { _ = conn.Close() })
	return conn
}

// OpenChannel opens a channel on a new connection.
func OpenChannel(tb testing.TB, url string) *amqp.Channel {
	tb.Helper()
	return ChannelOn(tb, OpenConnection(tb, url))
}

// ChannelOn opens a channel on a connection.
func ChannelOn(tb testing.TB, conn *amqp.Connection) *amqp.Channel {
	tb.Helper()
	ch, err := conn.Channel()
	require.NoError(tb, err)
	return ch
}

// AsUser creates a user with the given permissions in the URL's virtual host, and returns the URL
// with that user.
func AsUser(t *testing.T, target, configure, write, read string) string {
	t.Helper()
	broker := brokertest.For(t).Broker
	vhost := VHostOf(t, target)
	user := "user-" + vhost
	require.NoError(t, broker.AddUser(patience.Context(t), user, "secret", vhost, configure, write, read))
	t.Cleanup(func() { assert.NoError(t, broker.DeleteUser(context.Background(), user)) })
	return broker.UserURL(user, "secret", vhost)
}

// VHostOf returns the virtual host in an AMQP URL.
func VHostOf(t *testing.T, target string) string {
	t.Helper()
	uri, err := amqp.ParseURI(target)
	require.NoError(t, err)
	return uri.Vhost
}
