package publishing_test

import (
	"bytes"
	"net"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// A kombuConn sends an int64 with the name "sent-at" as the type L, as Python's kombu does.
type kombuConn struct{ net.Conn }

func (c kombuConn) Write(b []byte) (int, error) {
	return c.Conn.Write(bytes.ReplaceAll(b, []byte("sent-atl"), []byte("sent-atL")))
}

// Depending on its version, RabbitMQ passes the type L on or rewrites it.
func TestHeaderOfTypeLArrivesAsInt64(t *testing.T) {
	t.Parallel()
	url := brokertest.For(t).URL
	dial := func(network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(t.Context(), network, address)
		return kombuConn{conn}, err
	}
	kombu, err := amqp.DialConfig(url, amqp.Config{Dial: dial})
	require.NoError(t, err)
	t.Cleanup(func() { _ = kombu.Close() })
	publisher, err := kombu.Channel()
	require.NoError(t, err)
	s, err := keepSession(t, sessionConfig(url), session.Events{}).Current(testwait.Context(t))
	require.NoError(t, err)

	headers := amqp.Table{
		"sent-at": int64(1_800_000_000_000),
		"history": []any{amqp.Table{"sent-at": int64(-1_800_000_000_000)}},
	}
	require.NoError(t, s.Do(testwait.Context(t), func(ch *amqp.Channel) error {
		q, err := ch.QueueDeclare("", false, false, true, false, nil)
		require.NoError(t, err)
		deliveries, err := ch.Consume(q.Name, "", true, false, false, false, nil)
		require.NoError(t, err)
		require.NoError(t, publisher.Publish("", q.Name, false, false, amqp.Publishing{Headers: headers}))
		require.Equal(t, headers, fixture.Receive(t, deliveries).Headers)
		return nil
	}))
}
