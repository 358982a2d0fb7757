package sim_test

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/rabbitladder/ladder"
)

// This file draws the answers of ConsumerConfig.KeyLimit.

// limits are the answers of KeyLimit. The zero value stands for consumers without that function.
type limits struct {
	firstLimits map[string]keyLimit
	laterLimits map[string]keyLimit // nil if the answers never change
	changeAfter time.Duration       // since the beginning of the run
}

// A keyLimit is a ladder.Limit. A field that is zero sets no limit.
type keyLimit struct {
	interval    time.Duration
	concurrency int
}

func (l keyLimit) String() string {
	return fmt.Sprintf("(every %v, %d at once)", l.interval, l.concurrency)
}

func (l keyLimit) isSet() bool { return l != keyLimit{} }

func (l keyLimit) asLimit() ladder.Limit {
	limit := ladder.Limit{Concurrency: l.concurrency}
	if l.interval > 0 {
		limit.Rate = ladder.Rate{Messages: 1, Per: l.interval}
	}
	return limit
}

// addLimits changes half of the scenarios with keys. It has a source of its own, so that it does
// not change what a seed draws before it.
func (s *scenario) addLimits(seed int) {
	r := rand.New(rand.NewPCG(uint64(seed), 7))
	if !s.hasKeys() || oneIn(r, 2) {
		return
	}
	s.firstLimits = s.drawLimits(r)
	if oneIn(r, 3) {
		s.laterLimits = s.drawLimits(r)
		s.changeAfter = upTo(r, time.Minute)
	}
}

// newQuietLimitedScenario returns a scenario in which only limits delay messages. Other scenarios
// are practically never quiet enough to show that a rate is used, and that other keys don't wait.
func newQuietLimitedScenario(seed int) *scenario {
	r := rand.New(rand.NewPCG(uint64(seed), 8))
	s := &scenario{
		version:      pick(r, oldVersion, newVersion),
		confirmDelay: promptly,
		ladderType:   ladder.Quorum,
		queueType:    pick(r, ladder.Quorum, ladder.Classic),
		singleActive: oneIn(r, 3),
		passive:      oneIn(r, 3),
		replicas:     pick(r, 1, 2, 3),
		concurrency:  pick(r, 1, 3, 10),
		handlerTime:  fastHandler,
		batchSize:    1,
		backlog:      messageCount * 2 / 3,
		publishGap:   time.Second,
	}
	s.prefetch = pick(r, 0, s.concurrency, 2*s.concurrency)
	s.addCustomers(4)
	limited := s.keys[0]
	limit := keyLimit{
		interval:    pick(r, 200*time.Millisecond, 700*time.Millisecond, 2*time.Second),
		concurrency: pick(r, 0, 1, 4),
	}
	s.firstLimits = map[string]keyLimit{limited: limit}
	s.addMessagesInTurn(r, s.backlog, []string{limited})
	s.addMessagesInTurn(r, messageCount-s.backlog, s.keys[1:])
	return s
}

// drawLimits favours the first key, which can have a burst of messages.
func (s *scenario) drawLimits(r *rand.Rand) map[string]keyLimit {
	drawn := map[string]keyLimit{}
	for i, key := range s.keys {
		if i > 0 && oneIn(r, 2) {
			continue
		}
		drawn[key] = keyLimit{
			interval:    pick(r, 0, 0, 200*time.Millisecond, 700*time.Millisecond, 2*time.Second, 12*time.Second),
			concurrency: pick(r, 0, 0, 1, 2, 4),
		}
	}
	return drawn
}

func (l limits) hasLimits() bool { return l.firstLimits != nil }

// limitAt returns the answer for a key at a time since the beginning of the run.
func (l limits) limitAt(key string, elapsed time.Duration) keyLimit {
	if l.laterLimits != nil && elapsed >= l.changeAfter {
		return l.laterLimits[key]
	}
	return l.firstLimits[key]
}

// isLimited reports whether a key has a limit at any time.
func (l limits) isLimited(key string) bool {
	return cmp.Or(l.firstLimits[key], l.laterLimits[key]).isSet()
}

func (s *scenario) hasLimitedKey() bool { return slices.ContainsFunc(s.keys, s.isLimited) }

func (l limits) describe() string {
	if l.laterLimits == nil {
		return fmt.Sprint(l.firstLimits)
	}
	return fmt.Sprintf("%v, and after %v %v", l.firstLimits, l.changeAfter, l.laterLimits)
}

// currentLimit returns the answer that KeyLimit gives now.
func (s *simulation) currentLimit(key string) keyLimit {
	return s.limitAt(key, time.Since(s.history.began))
}
