package consuming_test

import (
	"context"
	"fmt"
	"log/slog"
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

// The test performs the first step of a deletion alone, so that the queue stays half deleted.
func TestFaultSlowDeletionInterruptsNoNeighbour(t *testing.T) {
	const stopMembers = `{ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(<<%q>>, queue, <<"doomed">>)),
		{ok, _} = ra:delete_cluster([amqqueue:get_pid(Q)]).`
	broker := brokertest.Controlled(t)
	l := fixture.Small(t)
	url := broker.VHost(t)
	uri, err := amqp.ParseURI(url)
	require.NoError(t, err)
	var log fixture.LockedBuffer
	connection := fixture.Patient(url)
	connection.Logger = slog.New(slog.NewTextHandler(&log, nil))
	quorum := map[string]any{"x-queue-type": "quorum"}
	started := make(chan context.Context, 1000)
	release := make(chan struct{})
	defer close(release)
	for _, queue := range []string{"busy", "doomed"} {
		config := ladder.ConsumerConfig{Connection: connection, Queue: queue, QueueArguments: quorum, HandlerTimeout: time.Hour}
		fixture.Start(t, l, config, func(ctx context.Context, _ *ladder.Delivery) error {
			started <- ctx
			<-release
			return nil
		})
	}
	ch := fixture.OpenChannel(t, url)
	require.NoError(t, ch.Publish("", "busy", false, false, amqp.Publishing{}))
	neighbour := fixture.Receive(t, started)
	awaitLog := func(text string) {
		t.Helper()
		require.Eventually(t, func() bool { return strings.Contains(log.String(), text) }, testwait.Limit, 10*time.Millisecond, text)
	}

	require.NoError(t, broker.Eval(testwait.Context(t), fmt.Sprintf(stopMembers, uri.Vhost)))
	awaitLog("Exception (541)")
	_, err = ch.QueueDelete("doomed", false, false, false)
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		return ch.Publish("", "doomed", false, false, amqp.Publishing{}) == nil && len(started) > 0
	}, testwait.Limit, 100*time.Millisecond, "the consumer does not resume")
	assert.NoError(t, context.Cause(neighbour))
}
