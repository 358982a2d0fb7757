package publishing_test

import (
	"errors"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func TestExchangeIsDeclaredAfterItsPublisher(t *testing.T) {
	t.Parallel()
	l, url := fixture.MustLadder(t, ladder.Config{Levels: 1}), brokertest.VHost(t)
	ch := fixture.OpenChannel(t, url)
	p := fixture.Connecting(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url), Exchange: "events"})
	require.Eventually(t, func() bool { return errors.Is(p.Healthy(), ladder.ErrTopologyMissing) }, testwait.Limit, time.Millisecond)
	require.NoError(t, ch.ExchangeDeclare("events", "topic", true, false, false, false, nil))
	require.NoError(t, p.Publish(testwait.Context(t), "mail", amqp.Publishing{}))
}
