package sim_test

import (
	"fmt"
	"math/rand/v2"
	"time"
)

// This file draws the features that change each other's timing: MaxAge, deadlines, slack, a Mux,
// and replicas that differ.

// newDestination is a second destination of the work queue, which an outdated Mux lacks.
const newDestination = "work.new"

// features are settings of the publisher and the consumers. The zero value uses none.
type features struct {
	maxAge    time.Duration
	deadlines bool          // the consumers have no MaxAge, and each message has a deadline maxAge after its due time
	slack     float64       // Config.Slack of the publisher, and of replicas without a variant
	withSlack time.Duration // 0 means that the publisher does not use WithSlack
	mux       bool
	rollout   bool               // the Mux of the first replica is outdated until that replica restarts
	variants  map[string]variant // by the name of a replica
}

// A variant has the settings in which a replica can differ from the others.
type variant struct {
	concurrency int
	prefetch    int // 0 means the default
	speed       int // divides the time of each call
	slack       float64
}

// addFeatures leaves half of the scenarios as they are. It has a source of its own, so that it does
// not change what a seed draws before it.
func (s *scenario) addFeatures(seed int) {
	r := rand.New(rand.NewPCG(uint64(seed), 2))
	if oneIn(r, 2) {
		return
	}
	s.maxAge = pick(r, 0, 10*time.Second, time.Minute)
	s.slack = pick(r, 0, 0.25)
	s.withSlack = pick(r, 0, 0, 25*time.Second)
	if oneIn(r, 2) {
		s.addVariants(r)
	}
	if oneIn(r, 2) {
		s.addMux(r)
	}
	s.deadlines = s.maxAge > 0 && oneIn(r, 2)
}

// addVariants changes all replicas but the first. None gets slower, and none prefetches more for
// each handler, so that messages are still acknowledged within consumerTimeout.
func (s *scenario) addVariants(r *rand.Rand) {
	s.variants = map[string]variant{}
	for i := 1; i < s.replicas; i++ {
		v := variant{
			concurrency: s.concurrency * pick(r, 1, 2, 4),
			speed:       pick(r, 1, 2, 5),
			slack:       pick(r, s.slack, 0, 0.5),
		}
		v.prefetch = pick(r, v.concurrency, s.prefetch*v.concurrency/s.concurrency)
		s.variants[replicaName(i)] = v
	}
}

// addMux sends some messages to newDestination.
func (s *scenario) addMux(r *rand.Rand) {
	s.mux = true
	for i := range s.messages {
		s.messages[i].hasNewDestination = oneIn(r, 4)
	}
	s.rollout = oneIn(r, 2)
	if s.rollout {
		s.insertEvent(r, event{kind: consumerRestart})
	}
}

func replicaName(i int) string { return fmt.Sprint("consumer ", i) }

// variantOf returns the settings of a consumer.
func (s *scenario) variantOf(consumer *client) variant {
	if v, ok := s.variants[consumer.name]; ok {
		return v
	}
	return variant{concurrency: s.concurrency, prefetch: s.prefetch, speed: 1, slack: s.slack}
}

// slackDiffers reports whether a replica has another Config.Slack than the others.
func (f features) slackDiffers() bool {
	for _, v := range f.variants {
		if v.slack != f.slack {
			return true
		}
	}
	return false
}

func (m plannedMessage) destination() string {
	if m.hasNewDestination {
		return newDestination
	}
	return workQueue
}

func (f features) describe() string {
	return fmt.Sprintf("MaxAge %v, deadlines %t, Slack %v, WithSlack %v, Mux %t, rollout %t, variants %+v",
		f.maxAge, f.deadlines, f.slack, f.withSlack, f.mux, f.rollout, f.variants)
}
