package ledger

import (
	"cmp"
	"flag"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

// seedsPerBroker limits the seeds that run at once. More ladders on a small machine can stop
// dead-lettering on the whole node. So can deleting their virtual hosts, which is why the next seeds
// get a new broker.
const seedsPerBroker = 10

// fixedSeeds run without flags. TestFixedSeeds says what they must cover.
var fixedSeeds = []uint64{13402, 15334, 29117, 44725, 47692, 84022, 505878, 782083, 20022431, 41941459}

var (
	firstSeed      = flag.Uint64("seed", 0, "the first seed, from 1")
	seedCount      = flag.Uint64("seeds", 0, "the number of seeds")
	logHistory     = flag.Bool("history", false, "log the whole history of each seed")
	checkTiming    = flag.Bool("timing", false, "add the checks that only hold on an idle machine")
	rolling        = flag.Bool("rolling", false, "run a rolling restart of a cluster instead")
	added, removed = featureSet{}, featureSet{}
)

func TestMain(m *testing.M) {
	flag.Var(added, "with", "features to add, with commas")
	flag.Var(removed, "without", "features to remove, with commas")
	brokertest.Main(m)
}

func TestFaultLedger(t *testing.T) {
	for batch := range slices.Chunk(chosenScenarios(), seedsPerBroker) {
		t.Run("broker", func(t *testing.T) {
			broker := startBroker(t)
			t.Log(broker)
			fixture.LogQueuesOnFailure(t, broker.Broker)
			// A restart affects all virtual hosts, so only seeds with the same one run together.
			for _, restart := range []feature{killBroker, stopBroker, rollingRestart, noRestart} {
				group := slices.DeleteFunc(slices.Clone(batch), func(s *scenario) bool { return s.restart() != restart })
				if len(group) > 0 {
					t.Run(string(restart), func(t *testing.T) { runTogether(t, broker, restart, group) })
				}
			}
		})
	}
}

func startBroker(t *testing.T) *sharedBroker {
	t.Helper()
	var nodes []*brokertest.Broker
	if *rolling {
		nodes = brokertest.Cluster(t, clusterSize)
	} else {
		nodes = append(nodes, brokertest.Private(t))
	}
	return &sharedBroker{Broker: nodes[0], nodes: nodes}
}

// chosenScenarios returns the scenarios that the flags ask for, sorted by their restart.
func chosenScenarios() []*scenario {
	if *rolling {
		return []*scenario{rollingScenario(max(*firstSeed, 1))}
	}
	seeds := fixedSeeds
	if *firstSeed > 0 || *seedCount > 0 {
		seeds = nil
		for i := range max(*seedCount, 1) {
			seeds = append(seeds, max(*firstSeed, 1)+i)
		}
	}
	scenarios := make([]*scenario, len(seeds))
	for i, seed := range seeds {
		scenarios[i] = newScenario(seed, added, removed)
	}
	slices.SortStableFunc(scenarios, func(a, b *scenario) int { return cmp.Compare(a.restart(), b.restart()) })
	return scenarios
}

func repeatCommand(seed uint64) string {
	var flags []string
	flag.Visit(func(f *flag.Flag) {
		if slices.Contains([]string{"with", "without", "timing", "rolling"}, f.Name) {
			flags = append(flags, fmt.Sprintf("-%s=%v", f.Name, f.Value))
		}
	})
	command := fmt.Sprintf("make ledger SEED=%d SEEDS=1", seed)
	if len(flags) > 0 {
		command += fmt.Sprintf(" TESTFLAGS='%s'", strings.Join(flags, " "))
	}
	return command
}

// runTogether runs scenarios at the same time, whatever -parallel is, and reports each in a subtest.
func runTogether(t *testing.T, broker *sharedBroker, restart feature, scenarios []*scenario) {
	t.Helper()
	ctx := t.Context()
	var runs []*run
	closeAll := sync.OnceFunc(func() { concurrently(runs, func(r *run) { r.close(ctx) }) })
	defer closeAll()
	for _, s := range scenarios {
		r := newRun(s, broker, broker.LastingVHost(t))
		runs = append(runs, r)
		require.NoError(t, r.setUp(ctx), "%v\nrepeat with: %s", s, repeatCommand(s.seed))
	}

	prepared := make(chan struct{})
	var playing sync.WaitGroup
	for _, r := range runs {
		playing.Go(func() { r.play(ctx, prepared) })
	}
	err := broker.restart(ctx, restart, runs, prepared)
	playing.Wait()
	require.NoError(t, err, "restarting the broker")

	concurrently(runs, (*run).drain)
	if slices.ContainsFunc(runs, (*run).mayBeHeldByBroker) && fixture.Release(t, broker.nodes...) {
		concurrently(runs, func(r *run) {
			if r.provokesHolding() {
				r.noteBrokerBack()
			}
			r.drain()
		})
	}
	concurrently(runs, func(r *run) { r.finish(ctx) })
	closeAll()
	for _, r := range runs {
		t.Run(fmt.Sprint("seed=", r.seed), func(t *testing.T) {
			r.account.update(func(a *account) { verify(t, a) })
		})
	}
}

func concurrently(runs []*run, do func(*run)) {
	var all sync.WaitGroup
	for _, r := range runs {
		all.Go(func() { do(r) })
	}
	all.Wait()
}

func verify(t *testing.T, a *account) {
	t.Helper()
	a.check()
	t.Logf("%d messages, %d in holding queues, %d duplicates, %d calls, %d held keys, %d faults: %v",
		len(a.records), a.heldMessages, a.duplicates(), len(a.allCalls()), len(a.heldKeys), len(a.faults), a.has)
	if *logHistory {
		t.Logf("%v\n%s", a.scenario, a.historyOf(""))
	}
	failures, warnings := a.report(*checkTiming)
	for _, warning := range warnings {
		t.Log("ignored without -timing:", warning)
	}
	for _, failure := range failures {
		t.Error(failure)
	}
}

func TestFixedSeeds(t *testing.T) {
	covered, withKeys, strictScans, withoutFaults := featureSet{}, featureSet{}, featureSet{}, 0
	for _, seed := range fixedSeeds {
		s := newScenario(seed, nil, nil)
		assert.Equal(t, s, newScenario(seed, nil, nil), "a seed always gives the same scenario")
		for f := range s.has {
			if s.has[keyed] {
				withKeys[f] = true
			} else {
				covered[f] = true
			}
		}
		if s.restart() == noRestart && !s.has[killReplica] && !s.has[cutNetwork] && !s.has[stallNetwork] {
			withoutFaults++
			for _, f := range scanEvents {
				strictScans[f] = strictScans[f] || s.has[f] && s.has[killedScan] == (f == killedScan)
			}
		}
		assert.False(t, s.has[classicQueue] && s.has[singleActive], "seed %d can crash a queue before RabbitMQ 3.10.13", seed)
	}
	assert.Positive(t, withoutFaults, "only a seed without faults shows that messages arrive exactly once")
	assert.True(t, slices.ContainsFunc(fixedSeeds, func(seed uint64) bool {
		s := newScenario(seed, nil, nil)
		return s.has[visit] && !s.provokesHolding()
	}), "only a seed without a restart shows a level that visitors have blocked")
	for _, f := range scanEvents {
		assert.True(t, strictScans[f], "feature %s where nothing else excuses duplicates", f)
	}
	// A migration takes minutes if the broker holds a message: see mayBeHeldByBroker.
	tooSlow := []feature{migrate, longRun, flood, slowRateLimit, flapping, poison, rejectPublish, fullFailedQueue, stopBroker}
	for f := range percentages {
		assert.Equal(t, f != keyed && !slices.Contains(tooSlow, f), covered[f], "feature %s without keys", f)
	}
	for _, f := range []feature{outage, throttle, addReplica, restartReplica, pause, rateLimit, journal} {
		assert.True(t, withKeys[f], "feature %s with keys", f)
	}
}
