package publishing_test

import (
	"strings"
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

// waitForHealth waits until Healthy returns want, which can be nil.
func waitForHealth(t *testing.T, p *ladder.Publisher, want error) {
	t.Helper()
	require.EventuallyWithT(t, func(t *assert.CollectT) { assert.ErrorIs(t, p.Healthy(), want) }, testwait.Limit, time.Millisecond)
}

// TestPublisherHealthy follows a publisher that never publishes.
func TestPublisherHealthy(t *testing.T) {
	t.Parallel()
	proxy, through := brokertest.Proxied(t, brokertest.VHost(t))
	l, config := fixture.Small(t), ladder.PublisherConfig{Connection: fixture.ConnectionTo(through)}
	proxy.Refuse()
	p := fixture.Connecting(t, l, config)
	require.ErrorIs(t, p.Healthy(), ladder.ErrNotConnected)
	proxy.Pass()
	waitForHealth(t, p, nil)

	proxy.Refuse()
	proxy.Cut()
	waitForHealth(t, p, ladder.ErrNotConnected)
	proxy.Pass()
	waitForHealth(t, p, nil)

	proxy.Stall(brokertest.Downstream)
	other := fixture.Connecting(t, fixture.MustLadder(t, fixture.Slow()), config)
	require.ErrorIs(t, other.Healthy(), ladder.ErrNotConnected, "its ladder is not declared")
	require.NoError(t, p.Healthy(), "it needs no answer from the broker")
	proxy.Pass()
	require.NoError(t, other.Ping(fixture.Unhurried(t)))

	require.NoError(t, p.Close(testwait.Context(t)))
	require.ErrorIs(t, p.Healthy(), ladder.ErrClosed)
	require.NoError(t, other.Healthy())
}

func TestPublisherHealthyWithAWrongPassword(t *testing.T) {
	t.Parallel()
	url := strings.Replace(fixture.AsUser(t, brokertest.VHost(t), ".*", ".*", ".*"), ":secret@", ":mistyped@", 1)
	p := fixture.Connecting(t, fixture.Small(t), ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	waitForHealth(t, p, ladder.ErrAccessRefused)
	assert.NotContains(t, p.Healthy().Error(), "mistyped")
}

func TestPublisherHealthyWithOtherArguments(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	ch := fixture.OpenChannel(t, url)
	_, err := ch.QueueDeclare(l.ParkingQueue(), true, false, false, false, nil)
	require.NoError(t, err)
	p := fixture.Connecting(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		err := p.Healthy()
		assert.ErrorAs(c, err, new(*ladder.TopologyMismatchError))
		assert.Error(t, err, "it is not healthy for a moment")
	}, testwait.Limit, time.Millisecond)

	_, err = ch.QueueDelete(l.ParkingQueue(), false, false, false)
	require.NoError(t, err)
	waitForHealth(t, p, nil)
}

func TestFaultPublisherHealthyInAMemoryAlarm(t *testing.T) {
	broker := brokertest.Controlled(t)
	p := fixture.NewPublisher(t, fixture.Small(t), ladder.PublisherConfig{Connection: fixture.ConnectionTo(broker.VHost(t))})
	end := fixture.MemoryAlarm(t, broker)
	ctx, published := fixture.Unhurried(t), make(chan error, 1)
	var blocked atomic.Bool
	go func() { // the broker blocks a connection at its first publish in the alarm
		var err error
		for err == nil && !blocked.Load() {
			err = p.Publish(ctx, "work", amqp.Publishing{})
		}
		published <- err
	}()
	waitForHealth(t, p, ladder.ErrBlocked)
	blocked.Store(true)
	end()
	require.NoError(t, fixture.Receive(t, published))
	waitForHealth(t, p, nil)
}
