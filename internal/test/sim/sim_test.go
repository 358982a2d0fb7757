// Package sim runs real publishers and consumers against a fake broker, on the virtual clock of
// testing/synctest. A seed decides the configuration, the messages and the faults. Only the socket
// is replaced, so amqp091-go runs too. assumptions_test.go names a test on a real broker for each
// assumption of the fake.
//
//	go test ./internal/test/sim                         # the default seeds
//	go test ./internal/test/sim -seeds 3000             # seeds 0 to 2999, and 375 long scenarios
//	go test ./internal/test/sim -seeds 3000 -keys       # only those whose messages have keys
//	go test ./internal/test/sim -seeds 3000 -limits     # only those whose keys have limits
//	go test ./internal/test/sim -seeds 3000 -killers    # only those whose messages kill the process
//	go test ./internal/test/sim -v -seed 17 -history    # one seed, with all its steps
//
// A seed does not decide the order of goroutines or the library's jitter, so it can take several
// runs to repeat a failure.
//
// scenario_test.go, surroundings_test.go, features_test.go, crashes_test.go, holdingfaults_test.go,
// habits_test.go and limits_test.go draw a short scenario, and traffic_test.go draws a long one
// with steady traffic. run_test.go runs both kinds, and checks_test.go has the invariants. The
// other files named checks_ add those for keys, limits, stops, crashes, lateness, age, fairness and
// holding queues. assumptions_test.go lists what the fake broker assumes about RabbitMQ, and what
// it leaves out.
package sim_test

import (
	"flag"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	seeds       = flag.Int("seeds", defaultSeeds, "run the seeds from 0 to `n`-1")
	onlySeed    = flag.Int("seed", -1, "run only the seed `n`")
	onlyKeys    = flag.Bool("keys", false, "skip the seeds whose messages have no keys")
	onlyLimits  = flag.Bool("limits", false, "skip the seeds whose keys have no limits")
	onlyKillers = flag.Bool("killers", false, "skip the seeds in which no message kills the process")
	fullHistory = flag.Bool("history", false, "log all steps of each run")
)

func TestSimulation(t *testing.T) {
	t.Parallel()
	runSeeds(t, *seeds, newScenario)
}

// These scenarios take several times as long, so they get an eighth of the seeds.
func TestSteadyTraffic(t *testing.T) {
	t.Parallel()
	runSeeds(t, *seeds/8, newSteadyScenario)
}

// These scenarios differ little, so they get a tenth of the seeds.
func TestQuietTrafficWithLimits(t *testing.T) {
	t.Parallel()
	runSeeds(t, *seeds/10, newQuietLimitedScenario)
}

// Each of these scenarios starts dozens of processes, so they get a thirtieth of the seeds.
func TestManyKillers(t *testing.T) {
	t.Parallel()
	runSeeds(t, *seeds/30, newManyKillersScenario)
}

// runSeeds runs the first count seeds, or those that the flags select.
func runSeeds(t *testing.T, count int, draw func(seed int) *scenario) {
	t.Helper()
	first := 0
	if *onlySeed >= 0 {
		first, count = *onlySeed, 1
	}
	for seed := first; seed < first+count; seed++ {
		if *onlyKeys && !draw(seed).hasKeys() {
			continue
		}
		if *onlyLimits && !draw(seed).hasLimitedKey() {
			continue
		}
		if *onlyKillers && draw(seed).killers == 0 {
			continue
		}
		runSeed(t, seed, draw)
	}
}

// In these seeds, a consumer stops while the broker nacks its retries. Its next subscription is open
// already, and must not get the messages that the earlier one requeues.
func TestShutdownWithTwoSubscriptions(t *testing.T) {
	t.Parallel()
	for _, seed := range []int{3661, 6590, 8410} {
		require.Regexp(t, `(?s)nacks all messages.*a consumer stops`, newPlainScenario(seed).String(),
			"the seed has another scenario now: find one like the comment describes")
		for range 5 {
			runSeed(t, seed, newPlainScenario)
		}
	}
}

func runSeed(t *testing.T, seed int, draw func(seed int) *scenario) {
	t.Helper()
	t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
		t.Parallel()
		s, h := draw(seed), new(history)
		defer report(t, seed, s, h)
		assert.NotPanics(t, func() {
			synctest.Test(t, func(t *testing.T) { simulate(t, s, h) })
		}, "goroutines remain after all programs have stopped")
	})
}

func report(t *testing.T, seed int, s *scenario, h *history) {
	t.Helper()
	if len(h.failures) > 0 {
		t.Error(h.failureText())
	}
	if !t.Failed() && !*fullHistory {
		return
	}
	t.Logf("seed %d:\n%v", seed, s)
	test, _, _ := strings.Cut(t.Name(), "/")
	t.Logf("to repeat it: go test ./internal/test/sim -run %s -count 100 -failfast -seed %d", test, seed)
	if *fullHistory || len(h.failures) == 0 {
		t.Logf("history:\n%v", h)
	} else {
		t.Logf("steps that led to the first failure (-history shows all):\n%s", h.excerpt())
	}
}

func TestSeedDecidesTheScenario(t *testing.T) {
	t.Parallel()
	for _, draw := range []func(int) *scenario{newScenario, newSteadyScenario, newQuietLimitedScenario, newManyKillersScenario} {
		first := draw(1)
		assert.Equal(t, first, draw(1))
		assert.NotEqual(t, first, draw(2))
	}
}
