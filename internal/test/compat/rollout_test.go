package compat

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// The roles of the queues in testdata/replica that all replicas share. Each role is also the name
// of the queue's destination.
const (
	permanentQueue = "permanent"
	sharedQueue    = "shared" // an auto-delete queue
)

// subscribers are the roles of each replica's own queues, which all have the destination broadcast.
var subscribers = []string{"auto-delete", "exclusive"}

const broadcast = "broadcast"

// TestDataOfShortLivedQueuesSharedWithTheLastRelease is a rolling deployment in which each version
// binds its queues, and lets them go away, while the other version runs.
func TestDataOfShortLivedQueuesSharedWithTheLastRelease(t *testing.T) {
	t.Parallel()
	old := lastRelease(t).program(t, "replica")
	current := workingTree(t).program(t, "replica")
	r := newRollout(t, old)

	firstOld := r.replicas[0]
	firstNew := r.deploy(current)
	restartedOld := r.deploy(old)
	r.retire(firstOld)
	r.retire(firstNew)
	lastNew := r.deploy(current)
	r.retire(restartedOld)
	r.finish(lastNew)

	assert.Empty(t, r.doubled(permanentQueue, r.replicas...))
	assert.Empty(t, r.doubled(sharedQueue, r.replicas...))
	for _, role := range subscribers {
		for _, subscriber := range r.replicas {
			assert.Empty(t, r.doubled(role, subscriber), role)
		}
	}
}

// A rollout deploys versions of testdata/replica under steady traffic.
type rollout struct {
	t        *testing.T
	site     site
	ladder   *ladder.Ladder
	replicas []replica
	traffic  map[string]*fixture.Traffic // by destination
}

// A replica is a running testdata/replica.
type replica struct {
	service

	ready time.Time // its subscribers must get the messages that are due after this time
}

// An arrival is a message that a replica has received.
type arrival struct {
	id string
	at time.Time
}

// newRollout starts the first replica, and then the traffic.
func newRollout(t *testing.T, program string) *rollout {
	t.Helper()
	r := &rollout{
		t:       t,
		site:    site{url: brokertest.VHost(t)},
		ladder:  fixture.MustLadder(t, ladder.Config{Levels: 4, Unit: 100 * time.Millisecond}),
		traffic: map[string]*fixture.Traffic{},
	}
	r.deploy(program)
	p := fixture.NewPublisher(t, r.ladder, ladder.PublisherConfig{Connection: fixture.Patient(r.site.url)})
	const pause = 20 * time.Millisecond
	for _, destination := range []string{permanentQueue, sharedQueue, broadcast} {
		r.traffic[destination] = fixture.StartTraffic(t, p, destination, pause, 0, 50*time.Millisecond, 550*time.Millisecond)
	}
	r.awaitFlow()
	return r
}

// deploy starts a replica beside the others, and lets it run for a moment.
func (r *rollout) deploy(program string) replica {
	r.t.Helper()
	running := r.site.startReady(r.t, program)
	started := replica{service: running, ready: time.Now()}
	r.replicas = append(r.replicas, started)
	r.awaitFlow()
	return started
}

// retire stops a replica, once its subscribers have all messages that are due.
func (r *rollout) retire(leaving replica) {
	r.t.Helper()
	r.requireBroadcasts(leaving, time.Now())
	leaving.stop()
	r.awaitFlow()
}

// finish stops the traffic and the last replica, and checks that no message is lost or early.
func (r *rollout) finish(last replica) {
	r.t.Helper()
	for _, traffic := range r.traffic {
		traffic.Stop()
	}
	afterAllDelays := time.Now().Add(time.Hour)
	r.requireBroadcasts(last, afterAllDelays)
	for _, role := range []string{permanentQueue, sharedQueue} {
		r.requireArrivals(role, time.Time{}, afterAllDelays, r.replicas...)
	}
	last.stop()

	for _, role := range append([]string{permanentQueue, sharedQueue}, subscribers...) {
		due := r.trafficOf(role).Confirmed()
		all := arrivals(role, r.replicas...)
		r.t.Logf("%s: %d confirmed, %d arrivals", role, len(due), len(all))
		for _, a := range all {
			assert.False(r.t, a.at.Before(due[a.id]), brokertest.LostOrEarly+"%s has got %s early", role, a.id)
		}
	}
	assert.Zero(r.t, fixture.MessageCount(r.t, r.site.url, r.ladder.ParkingQueue()), "parked messages")
}

func (r *rollout) requireBroadcasts(to replica, until time.Time) {
	r.t.Helper()
	for _, role := range subscribers {
		r.requireArrivals(role, to.ready, until, to)
	}
}

// requireArrivals waits until the replicas' queues of a role have got each message that is due
// between two times.
func (r *rollout) requireArrivals(role string, from, until time.Time, replicas ...replica) {
	r.t.Helper()
	wanted := set{}
	for id, due := range r.trafficOf(role).Confirmed() {
		if due.After(from) && due.Before(until) {
			wanted[id] = true
		}
	}
	require.NotEmpty(r.t, wanted)
	missing := func() []string { return wanted.without(setOf(idsOf(role, replicas...))) }
	testwait.Poll(testwait.Limit, func() bool { return len(missing()) == 0 })
	require.Empty(r.t, missing(), brokertest.LostOrEarly+"the queue %s lacks messages", role)
}

// awaitFlow waits until each destination has delivered a message that is due a moment from now.
func (r *rollout) awaitFlow() {
	r.t.Helper()
	if len(r.traffic) == 0 {
		return
	}
	after := time.Now().Add(time.Second)
	for _, role := range []string{permanentQueue, sharedQueue, subscribers[0]} {
		require.True(r.t, testwait.Poll(2*testwait.Limit, func() bool {
			due := r.trafficOf(role).Confirmed()
			return slices.ContainsFunc(idsOf(role, r.replicas...), func(id string) bool { return due[id].After(after) })
		}), "the queue %s gets no messages", role)
	}
}

// doubled returns the messages that the replicas' queues of a role have got more than once.
func (r *rollout) doubled(role string, replicas ...replica) []string {
	_, twice := r.trafficOf(role).Compare(idsOf(role, replicas...))
	return twice
}

func (r *rollout) trafficOf(role string) *fixture.Traffic {
	if slices.Contains(subscribers, role) {
		return r.traffic[broadcast]
	}
	return r.traffic[role]
}

// arrivals returns the messages that the replicas' queues of a role have got.
func arrivals(role string, replicas ...replica) (all []arrival) {
	for _, running := range replicas {
		for _, line := range running.lines() {
			rest, hasRole := strings.CutPrefix(line, role+" ")
			if !hasRole {
				continue
			}
			var id string
			var nanoseconds int64
			if _, err := fmt.Sscan(rest, &id, &nanoseconds); err == nil {
				all = append(all, arrival{id: id, at: time.Unix(0, nanoseconds)})
			}
		}
	}
	return all
}

func idsOf(role string, replicas ...replica) (ids []string) {
	for _, a := range arrivals(role, replicas...) {
		ids = append(ids, a.id)
	}
	return ids
}
