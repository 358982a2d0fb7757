package publishing_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// startFrame returns the frame with which a broker without any capabilities greets a client.
func startFrame() []byte {
	long := func(s string) []byte { return append(binary.BigEndian.AppendUint32(nil, uint32(len(s))), s...) }
	method := bytes.Join([][]byte{{0, 10, 0, 10, 0, 9}, long(""), long("PLAIN"), long("en_US")}, nil)
	return bytes.Join([][]byte{{1, 0, 0}, long(string(method)), {206}}, nil)
}

// brusque returns the URL of a server that closes each connection when it gets the password, and
// never says why. It counts the logins.
func brusque(t *testing.T) (url string, logins *atomic.Int32) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	logins = new(atomic.Int32)
	var serving sync.WaitGroup
	t.Cleanup(func() {
		assert.NoError(t, listener.Close())
		serving.Wait()
	})
	serving.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			_, err = io.ReadFull(client, make([]byte, len("AMQP0091")))
			if err == nil {
				_, err = client.Write(startFrame())
			}
			if err == nil {
				_, err = client.Read(make([]byte, 4096))
			}
			if err == nil {
				logins.Add(1)
			}
			_ = client.Close()
		}
	})
	return "amqp://user:topsecret@" + listener.Addr().String() + "/", logins
}

// TestPasswordRefusedWithoutAReason has a broker that does not support authentication_failure_close.
func TestPasswordRefusedWithoutAReason(t *testing.T) {
	t.Parallel()
	url, logins := brusque(t)
	l := fixture.Small(t)
	p := fixture.Connecting(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	for name, call := range map[string]func() error{
		"Ping":    func() error { return p.Ping(testwait.Context(t)) },
		"Publish": func() error { return p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}) },
		"Run": func() error {
			c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "work"})
			require.NoError(t, err)
			return c.Run(testwait.Context(t), func(context.Context, *ladder.Delivery) error { return nil })
		},
	} {
		err := call()
		require.ErrorIs(t, err, ladder.ErrAccessRefused, name)
		require.ErrorIs(t, err, amqp.ErrCredentials, name)
		assert.NotContains(t, err.Error(), "topsecret")
	}
	assert.Greater(t, logins.Load(), int32(2), "two lost connections are no refusal")
}

// TestManyCutLoginsAreNoRefusal has a healthy broker, which would say so if it refused a login.
func TestManyCutLoginsAreNoRefusal(t *testing.T) {
	t.Parallel()
	proxy, through := brokertest.Proxied(t, brokertest.For(t).URL)
	proxy.CutLogins(8)
	_, err := keepSession(t, sessionConfig(through), session.Events{}).Ready(testwait.Context(t))
	require.NoError(t, err)
}

// TestWrongPasswordIsRefusedAtOnce requires the broker's own words.
func TestWrongPasswordIsRefusedAtOnce(t *testing.T) {
	t.Parallel()
	env := brokertest.For(t)
	for _, mechanism := range []string{"", "?auth_mechanism=amqplain"} {
		err := connect(t, fixture.Small(t), ladder.PublisherConfig{Connection: fixture.ConnectionTo(env.Broker.UserURL("nobody", "topsecret", env.VHost) + mechanism)})
		require.ErrorIs(t, err, ladder.ErrAccessRefused)
		require.ErrorIs(t, err, amqp.ErrCredentials)
		require.ErrorContains(t, err, "Login was refused")
	}
}

// TestMissingVirtualHostNamedLikeALimit must not wait for the limit to end.
func TestMissingVirtualHostNamedLikeALimit(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	for _, vhost := range []string{"rate-limits", "connection limit (5) is reached"} {
		err := connect(t, fixture.Small(t), ladder.PublisherConfig{Connection: fixture.ConnectionTo(broker.URL(vhost))})
		require.ErrorIs(t, err, ladder.ErrAccessRefused)
		require.NotErrorIs(t, err, context.DeadlineExceeded)
	}
}
