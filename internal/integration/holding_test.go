package integration_test

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/brokertest"
)

// In the levels of a slow ladder, each of these messages would outlast the test.
func TestHeldMessagesAreNotRounded(t *testing.T) {
	t.Parallel()
	l, url := mustLadder(t, slow()), brokertest.VHost(t)
	brokertest.UseHolding(t, url)
	ch := declare(t, l, url)
	declareBound(t, ch, l, "work", "work")
	got := collect(t, ch, l, "work")
	p := holdingPublisher(t, l, ladder.PublisherConfig{Connection: connectionTo(url)})
	require.NoError(t, p.PublishDelayed(unhurried(t), "work", time.Hour, amqp.Publishing{}))
	require.NoError(t, p.PublishBatch(unhurried(t), make20(t)))
	requireOnTime(t, got.waitFor(t, 20))
}
