package publishing_test

import (
	"context"
	"fmt"
	"net"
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

// TestHealthyNamesTheConnectionLimit ends one of a consumer's two connections, and the broker refuses
// the next. The limit is 0, because the broker's count of connections can be wrong in both directions.
func TestHealthyNamesTheConnectionLimit(t *testing.T) {
	t.Parallel()
	for lost := range 2 {
		t.Run(fmt.Sprint("connection ", lost), func(t *testing.T) {
			t.Parallel()
			l, url := fixture.Small(t), brokertest.VHost(t)
			brokertest.UseLevels(t, url) // the limit would refuse a stand-in too
			connection, sockets := fixture.Patient(url), make(chan net.Conn, 2)
			fixture.Internals.SetDial(connection, func(ctx context.Context, network, address string) (net.Conn, error) {
				socket, err := new(net.Dialer).DialContext(ctx, network, address)
				select {
				case sockets <- socket:
				default:
				}
				return socket, err
			})
			c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: connection, Queue: "work"})
			require.NoError(t, err)
			fixture.StartConsumer(t, c, func(context.Context, *ladder.Delivery) error { return nil })
			both := []net.Conn{fixture.Receive(t, sockets), fixture.Receive(t, sockets)}

			limitConnections(t, url, 0)
			require.NoError(t, both[lost].Close())
			require.EventuallyWithT(t, func(collect *assert.CollectT) {
				err := c.Healthy()
				require.ErrorIs(collect, err, ladder.ErrNotConnected)
				require.ErrorContains(collect, err, "connection limit (0) is reached")
			}, testwait.Limit, 5*time.Millisecond)
		})
	}
}

// TestPublishWithoutAChannel has a broker that stops answering before the message's channel is
// open, and a caller who gives up at once.
func TestPublishWithoutAChannel(t *testing.T) {
	t.Parallel()
	l, direct, _ := fixture.Declared(t)
	proxy, through := brokertest.Proxied(t, direct)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(through), Passive: true})
	proxy.Stall(brokertest.Downstream)
	defer proxy.Pass()
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	err := p.PublishDelayed(ctx, "work", 0, amqp.Publishing{})
	require.ErrorIs(t, err, ladder.ErrNotConnected)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	assert.True(t, ladder.SafeToRetry(err))

	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	err = p.PublishDelayed(cancelled, "work", 0, amqp.Publishing{})
	require.ErrorIs(t, err, ladder.ErrNotConnected)
	require.ErrorIs(t, err, context.Canceled)
	assert.True(t, ladder.SafeToRetry(err))
}
