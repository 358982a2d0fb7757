package publishing_test

import (
	"context"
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
)

// TestHealthyNamesTheConnectionLimit has a limit of one connection for a consumer that needs two.
// Either of the two can be the one that is refused.
func TestHealthyNamesTheConnectionLimit(t *testing.T) {
	t.Parallel()
	l, direct := fixture.Small(t), brokertest.VHost(t)
	brokertest.UseLevels(t, direct) // a stand-in would take the one connection
	proxy, through := brokertest.Proxied(t, direct)
	o := &fixture.Outcomes{}
	count := func(event string) (n int) {
		_, events := o.Seen()
		for _, e := range events {
			if e == event {
				n++
			}
		}
		return n
	}
	c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: fixture.Impatient(o, through), Queue: "work"})
	require.NoError(t, err)
	fixture.StartConsumer(t, c, func(context.Context, *ladder.Delivery) error { return nil })
	limitConnections(t, direct, 1)
	for named := 0; named < 6; {
		require.Eventually(t, func() bool { return count("up") > count("lost") }, testwait.Limit, time.Millisecond)
		before := count("lost")
		proxy.Cut()
		require.Eventually(t, func() bool { return count("lost") > before }, testwait.Limit, time.Millisecond)
		var err error
		require.Eventually(t, func() bool {
			err = c.Healthy()
			return err == nil || strings.Contains(err.Error(), "connection limit (1) is reached")
		}, testwait.Limit, 5*time.Millisecond)
		if err != nil { // or the broker has let both in, which it does if they come at once
			require.ErrorIs(t, err, ladder.ErrNotConnected)
			named++
		}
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
