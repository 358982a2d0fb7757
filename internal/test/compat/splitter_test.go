package compat

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// withoutSplitters is the last release that binds queues directly.
const withoutSplitters = "d8fc0df2"

// The queues of testdata/replica.
const (
	directQueue     = "direct"
	isolatedQueue   = "isolated"
	shortLivedQueue = "short-lived"
)

// secondQueue also subscribes to each destination. Without it, a message that misses a binding is
// parked and not lost.
const secondQueue = "second"

func TestDataSurvivesTheMoveToSplittersAndARollback(t *testing.T) {
	t.Parallel()
	r := newRollout(t, brokertest.For(t).Broker, brokertest.VHost(t))
	r.upgrade()
	r.rollBack()
	for queue, doubled := range r.finish() {
		assert.Empty(t, slices.DeleteFunc(doubled, func(id string) bool { return r.atSwitch[id] }), "%s got these twice outside a switch", queue)
	}
}

// A restart can double any message, so this test only counts duplicates.
func TestFaultLongMoveToSplittersWithRestarts(t *testing.T) {
	t.Parallel()
	broker := brokertest.Private(t)
	fixture.LogQueuesOnFailure(t, broker)
	r := newRollout(t, broker, broker.URL(broker.LastingVHost(t)))
	r.restart(broker.Kill)
	r.restart(broker.Stop)
	r.upgrade()
	r.restart(broker.Kill)
	r.restart(broker.Stop)
	r.rollBack()
	r.finish()
}

// A rollout deploys versions of testdata/replica under steady traffic.
type rollout struct {
	t      *testing.T
	site   site
	broker *brokertest.Broker
	ladder *ladder.Ladder

	old, current, oldCommand string // programs

	replicas  []service
	traffic   map[string]*fixture.Traffic // by queue
	atSwitch  map[string]bool             // the messages that were in flight during a change of routes
	atRestart map[string]bool             // the same for a restart of the broker
}

// newRollout starts the traffic and an old replica, one of whose queues is isolated.
func newRollout(t *testing.T, broker *brokertest.Broker, url string) *rollout {
	t.Helper()
	released := treeOf(t, withoutSplitters)
	r := &rollout{
		t:          t,
		site:       site{url: url, managementURL: broker.ManagementURL(), dir: t.TempDir()},
		broker:     broker,
		ladder:     fixture.MustLadder(t, ladder.Config{Levels: 5, Unit: 100 * time.Millisecond}),
		old:        released.program(t, "replica"),
		current:    workingTree(t).program(t, "replica"),
		oldCommand: released.command(t),
		traffic:    map[string]*fixture.Traffic{},
		atSwitch:   map[string]bool{},
		atRestart:  map[string]bool{},
	}
	r.site.configure(t, map[string]any{"levels": 5, "unit": "100ms"})
	r.deploy(r.old)
	r.site.succeed(t, r.oldCommand, "isolate", isolatedQueue)
	ch := fixture.OpenChannel(t, url)
	_, err := ch.QueueDeclare(secondQueue, true, false, false, false, map[string]any{"x-queue-type": "quorum"})
	require.NoError(t, err)
	p := fixture.NewPublisher(t, r.ladder, ladder.PublisherConfig{Connection: fixture.Patient(url)})
	for _, queue := range []string{directQueue, isolatedQueue, shortLivedQueue} {
		key, err := r.ladder.BindingKey(queue)
		require.NoError(t, err)
		require.NoError(t, ch.QueueBind(secondQueue, key, r.ladder.DeliveryExchange(), false, nil))
		r.traffic[queue] = fixture.StartTraffic(t, p, queue, 20*time.Millisecond, 0, 100*time.Millisecond, 2400*time.Millisecond)
	}
	r.awaitFlow()
	return r
}

// deploy starts a replica beside the others, and waits until it is ready.
func (r *rollout) deploy(program string) {
	r.t.Helper()
	replica := r.site.start(r.t, program)
	r.replicas = append(r.replicas, replica)
	require.Eventually(r.t, func() bool { return slices.Contains(replica.lines(), "ready") }, 2*testwait.Limit, 20*time.Millisecond)
}

// upgrade starts a new replica, and then replaces the old one by another old one, as a restart of
// its process would. That one finds the splitters.
func (r *rollout) upgrade() {
	r.t.Helper()
	r.recordInFlight(r.atSwitch, func() {
		r.deploy(r.current)
		r.awaitFlow() // with Mnesia, the direct bindings stay for a moment
	})
	r.requireSplitters(true)
	r.awaitFlow()
	r.replicas[0].stop()
	r.deploy(r.old)
	r.awaitFlow()
}

// rollBack stops the new replica, and follows the changelog's steps.
func (r *rollout) rollBack() {
	r.t.Helper()
	r.replicas[1].stop()
	r.awaitFlow()
	ch := fixture.OpenChannel(r.t, r.site.url)
	vhost := fixture.VHostOf(r.t, r.site.url)
	for queue, flags := range map[string][]string{directQueue: nil, isolatedQueue: {"--isolate"}} {
		args := append([]string{"definitions", "--vhost", vhost, "--consumer", queue + "=" + queue}, flags...)
		definitions := r.site.succeed(r.t, r.oldCommand, args...)
		r.recordInFlight(r.atSwitch, func() {
			require.NoError(r.t, r.broker.ImportDefinitions(testwait.Context(r.t), []byte(definitions)))
			require.NoError(r.t, ch.ExchangeDelete(entry.Of(r.ladder.String(), queue).Splitter(), false, false))
		})
	}
	r.deploy(r.old)
	r.awaitFlow()
	r.requireSplitters(false)
}

// restart ends the broker while messages wait, so that they fall due during its start.
func (r *rollout) restart(end func(context.Context) error) {
	r.t.Helper()
	r.recordInFlight(r.atRestart, func() {
		require.NoError(r.t, r.broker.SaveQueues(testwait.Context(r.t)))
		require.NoError(r.t, end(testwait.Context(r.t)))
		require.NoError(r.t, r.broker.Start(r.t.Context()))
	})
}

// recordInFlight adds the messages to ids that were not handled before a change, and due at its end.
func (r *rollout) recordInFlight(ids map[string]bool, change func()) {
	handled := r.handled()
	change()
	ended := time.Now()
	r.awaitFlow() // the confirms of those messages come first
	for _, traffic := range r.traffic {
		confirmed := traffic.Confirmed()
		missing, _ := traffic.Compare(handled)
		for _, id := range missing {
			ids[id] = ids[id] || confirmed[id].Before(ended)
		}
	}
}

func (r *rollout) requireSplitters(want bool) {
	r.t.Helper()
	exchanges, err := r.broker.Exchanges(testwait.Context(r.t), fixture.VHostOf(r.t, r.site.url))
	require.NoError(r.t, err)
	for _, queue := range []string{directQueue, isolatedQueue} {
		require.Equal(r.t, want, slices.Contains(exchanges, entry.Of(r.ladder.String(), queue).Splitter()), "%s has a splitter", queue)
	}
}

// handled returns the lines of all replicas, which are mostly IDs.
func (r *rollout) handled() (ids []string) {
	for _, replica := range r.replicas {
		ids = append(ids, replica.lines()...)
	}
	return ids
}

// awaitFlow waits until each queue has got a message that was not yet due a moment from now.
func (r *rollout) awaitFlow() {
	r.t.Helper()
	after := time.Now().Add(300 * time.Millisecond)
	for queue, traffic := range r.traffic {
		require.True(r.t, testwait.Poll(2*testwait.Limit, func() bool {
			confirmed := traffic.Confirmed()
			return slices.ContainsFunc(r.handled(), func(id string) bool { return confirmed[id].After(after) })
		}), "%s gets no messages", queue)
	}
}

// lost returns the messages that are not among the IDs. The shared entry queue delivers at most once,
// so the short-lived queue is excused for those that were in flight during a restart.
func (r *rollout) lost(ids []string, excuse bool) (all []string) {
	for queue, traffic := range r.traffic {
		missing, _ := traffic.Compare(ids)
		if excuse && queue == shortLivedQueue {
			missing = slices.DeleteFunc(missing, func(id string) bool { return r.atRestart[id] })
		}
		all = append(all, missing...)
	}
	return all
}

// finish stops the traffic, and checks that no message is lost, early or parked. It returns the
// messages that each queue has got twice.
func (r *rollout) finish() map[string][]string {
	t := r.t
	t.Helper()
	for _, traffic := range r.traffic {
		traffic.Stop()
	}
	allHandled := func() bool { return len(r.lost(r.handled(), true)) == 0 }
	if !testwait.Poll(testwait.Limit, allHandled) && len(r.atRestart) > 0 && fixture.Release(t, r.broker) {
		testwait.Poll(testwait.Limit, allHandled)
	}
	second := fixture.Collect(t, fixture.OpenChannel(t, r.site.url), r.ladder, secondQueue)
	testwait.Poll(testwait.Limit, func() bool { return len(r.lost(second.IDs(), false)) == 0 })
	for _, replica := range r.replicas {
		replica.stop()
	}
	assert.Empty(t, r.lost(r.handled(), true), brokertest.LostOrEarly+"the replicas lack messages")
	assert.Empty(t, r.lost(second.IDs(), false), brokertest.LostOrEarly+"the second queue lacks messages")
	assert.False(t, slices.Contains(r.handled(), "EARLY"), brokertest.LostOrEarly+"a message was early")
	assert.Zero(t, fixture.MessageCount(t, r.site.url, r.ladder.ParkingQueue()), "parked messages")

	doubled := map[string][]string{}
	for queue, traffic := range r.traffic {
		missing, twice := traffic.Compare(r.handled())
		_, twiceInSecond := traffic.Compare(second.IDs())
		t.Logf("%s: %d confirmed, %d doubled, missing: %v", queue, len(traffic.Confirmed()), len(twice), missing)
		doubled[queue] = twice
		doubled[secondQueue] = append(doubled[secondQueue], twiceInSecond...)
	}
	return doubled
}
