package consuming_test

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// TestMessageWithoutAnIDNeverGetsOne follows such a message through its retries, the failed queue
// and a replay. In the failed queue it can be named.
func TestMessageWithoutAnIDNeverGetsOne(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	ids := make(chan string, 10)
	fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "work", Retry: ladder.FixedSteps{3 * time.Millisecond}}, func(_ context.Context, d *ladder.Delivery) error {
		ids <- d.MessageId
		return fixture.ErrTest
	})
	require.NoError(t, fixture.OpenChannel(t, url).Publish("", "work", true, false, amqp.Publishing{}))
	o, err := ops.New(ops.Config{Ladder: l, Connection: fixture.ConnectionTo(url), AllowUnseenPolicies: true})
	require.NoError(t, err)
	defer o.Close()
	for range 2 {
		for range 2 {
			assert.Empty(t, fixture.Receive(t, ids))
		}
		fixture.WaitForCount(t, url, "work.failed", 1)
		failed, err := o.ListFailed(testwait.Context(t), "work", 10)
		require.NoError(t, err)
		require.Len(t, failed, 1)
		assert.NotEmpty(t, failed[0].MessageId)
		_, err = o.ReplayFailed(testwait.Context(t), "work", nil)
		require.NoError(t, err)
	}
	assert.Empty(t, fixture.Receive(t, ids))
}
