package operating_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/rig"
	"github.com/rabbitladder/ladder/internal/test/patience"
	"github.com/rabbitladder/ladder/ops"
)

func TestFaultCleanDeletesOnlyLeftovers(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, ctx, ch := s.ladder, rig.Unhurried(t), rig.ChannelOn(t, s.conn)
	const hashed = "pod with spaces"
	for _, queue := range []string{"gone", hashed, "has-failed", "returns"} {
		require.NoError(t, s.operator.Declare(ctx, ops.ConsumerObjects{Queue: queue, Arguments: refusing(), Destinations: []string{"for." + queue[:3]}}))
		_, err := ch.QueueDelete(queue, false, false, false)
		require.NoError(t, err)
	}
	s.publish("", "has-failed.failed", amqp.Publishing{})
	mark := entry.Of(l.String(), "marked").Isolated()
	s.mark(mark)
	require.NoError(t, s.operator.Declare(ctx, ops.ConsumerObjects{Queue: "payment.failed"}))
	s.addQueue("foreign.failed", false, nil)
	s.addQueue("target.failed", false, declare.FailedArguments())
	s.addQueue("source", false, amqp.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "target.failed"})
	assert.Contains(t, s.finds(ops.Leftovers, "ladder "+l.String()).Remedy, " clean`")

	var cleaned ops.Cleaned
	done := make(chan error, 1)
	go func() {
		var err error
		cleaned, err = s.operator.Clean(ctx)
		done <- err
	}()
	api, err := management.New(management.Config{URL: s.broker.ManagementURL(), Timeout: patience.Limit})
	require.NoError(t, err)
	defer api.Close()
	s.until("the entry is unbound", func() bool {
		bindings, err := api.BindingsTo(ctx, s.vhost, l.EntryQueue("returns"))
		return err == nil && len(bindings) == 1
	})
	s.addQueue("returns", false, nil)
	require.NoError(t, rig.Receive(t, done))

	assert.ElementsMatch(t, []string{
		l.EntryQueue("gone"), l.EntryQueue(hashed), l.EntryQueue("has-failed"), "gone.failed", hashed + ".failed",
	}, cleaned.Queues)
	assert.Contains(t, cleaned.Exchanges, string(mark))
	assert.NotRegexp(t, "gone|marked|has-failed|-[0-9a-f]{64}", strings.Join(s.exchanges(), " "))
	assert.Equal(t, 1, rig.MessageCount(t, s.url, "has-failed.failed"), brokertest.LostOrEarly)
	bindings, err := api.BindingsTo(ctx, s.vhost, l.EntryQueue("returns"))
	require.NoError(t, err)
	assert.Len(t, bindings, 3, "those of the default exchange, the retries and the destination")
	assert.False(t, slices.ContainsFunc(s.inspect().Findings, func(f ops.Finding) bool { return f.Code == ops.Leftovers }))

	// A retry that has waited meanwhile is parked.
	p := rig.NewPublisher(t, l, ladder.PublisherConfig{Connection: rig.Patient(s.url)})
	require.NoError(t, p.PublishDelayed(ctx, entry.Of(l.String(), "gone").Address(), 100*time.Millisecond, amqp.Publishing{}))
	rig.WaitForCount(t, s.url, l.ParkingQueue(), 1)
	require.NoError(t, s.operator.Declare(ctx, ops.ConsumerObjects{Queue: "gone"}))
	_, err = s.operator.ReplayParked(ctx, nil, nil)
	require.NoError(t, err)
	rig.WaitForCount(t, s.url, "gone", 1)
}
