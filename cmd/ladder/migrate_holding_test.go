package main

import (
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/ops"
)

// The test holds the message itself, so that it decides when the message is due.
func TestFaultLongMigrateWaitsForHoldingQueues(t *testing.T) {
	t.Parallel()
	address, in, migrate := migrating(t)
	brokertest.UseLevels(t, address)
	in("new", "declare", "--consumer", "inbox=email")
	in("old", "publish", "emial", "0s", "--body", "x")
	old, err := ladder.New(ladder.Config{Name: "old", Unit: 100 * time.Millisecond, Levels: 13})
	require.NoError(t, err)
	route, err := old.Route(0, "email")
	require.NoError(t, err)
	ch, queue := channel(t, address), old.HoldingQueue("email")
	require.NoError(t, old.DeclareHolding(t.Context(), ch))
	// The priority puts this consumer before a stand-in.
	holding, err := ch.Consume(queue, "", false, false, false, false, amqp.Table{"x-priority": int32(1)})
	require.NoError(t, err)
	require.NoError(t, ch.Publish(queue, route.Key, false, false, amqp.Publishing{Body: []byte(time.Now().Format(time.RFC3339Nano))}))
	var held amqp.Delivery
	select {
	case held = <-holding:
	case <-time.After(limit):
		t.Fatal("the message is not in its holding queue")
	}

	r := migrate("--switched", "--yes")
	require.Equal(t, 1, r.code, r.out+r.err)
	assert.Equal(t, "moved 1, kept 0\n1 message left in holding queues\n", r.out)
	assert.Contains(t, r.err, "found 1 message there. Keep old.13x100ms and its bindings")
	assert.Contains(t, r.err, "Run the same command again when its holding queues are empty.")

	arrived := collect(t, address)
	require.NoError(t, held.Reject(false))
	eventually(t, func() bool { return len(arrived) == 1 })
	r = migrate("--switched", "--yes")
	require.Equal(t, 0, r.code, r.out+r.err)
	assert.Equal(t, "moved 0, kept 0\nold.13x100ms is removed\n", r.out)
}

func TestFaultRemoveDeletesLeftoverHoldingQueues(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	l, err := ladder.New(ladder.Config{Unit: 100 * time.Millisecond, Levels: 5})
	require.NoError(t, err)
	require.NoError(t, l.DeclareHolding(t.Context(), channel(t, address)))
	r := command(t, append(flags, "remove", "--yes")...)
	require.Equal(t, 0, r.code, r.out+r.err)
	r = command(t, append(flags, "remove", "--yes")...)
	assert.Equal(t, 1, r.code, r.out)
	assert.Contains(t, r.err, "ladder-missing")
}

func TestCanaryPrintsHoldingQueues(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	require.NoError(t, printCanary(&out, &ops.CanaryReport{
		Ladder: "a", Probes: []ops.Probe{{Arrived: 1}}, Holding: []ops.Probe{{Queue: "a.hold-3", Hops: 1}}, Lost: 1,
	}))
	assert.Regexp(t, ` hold-3 +1 +0 +LOST`, out.String())
	assert.Contains(t, out.String(), "2 messages: 1 lost, 0 early, 0 late, 0 doubled\n")
}

func TestCanaryPrintsPaths(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	require.NoError(t, printCanaryPaths(&out, &ops.CanaryReport{Paths: []ops.PathReport{
		{Path: ops.PathHolding, Result: ops.PathSkipped, Detail: "why"}, {Path: ops.PathEntry, Result: ops.PathFailed, Detail: "what"},
	}}))
	assert.Equal(t, "\nholding  skipped  why\nentry    FAILED   what\n", out.String())
}
