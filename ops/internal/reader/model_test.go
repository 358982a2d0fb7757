package reader

import (
	"flag"
	"math/rand/v2"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/wire"
)

var seeds = flag.Uint64("seeds", 300, "TestModel plays the seeds from 0 to `n`-1")

// TestModel runs a reader against a fake queue on the virtual clock. A seed decides what else
// happens to the queue. To repeat the seed 17, pass -run 'TestModel/^17$' -seeds 18.
func TestModel(t *testing.T) {
	t.Parallel()
	for seed := range *seeds {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				random := rand.New(rand.NewPCG(seed, 0))
				in := newIncident(random)
				o := in.run(t, random)
				assert.Empty(t, brokenPromise(in, o), "%+v\n%+v", in, o)
			})
		})
	}
}

// brokenPromise returns what the reader has done wrong, or "".
func brokenPromise(in incident, o outcome) string {
	inOrder := o.Taken == 0 && !in.Priorities && !in.Twins
	// Only its time tells a newcomer from an old message that it has overtaken or replaced.
	canTell := inOrder || in.knowsRightClock()
	// These newcomers look exactly like old messages from a clock that is ahead.
	fillGap := o.Taken > 0 && o.Newcomers <= o.Missed
	likeWrongClock := fillGap && (o.AddsUp || o.Early == o.Newcomers)
	stopsForClocks := in.OtherClock != 0 && o.Incomplete
	mayLeaveSome := isOutrun(in) || in.Colleague == expires || stopsForClocks
	switch {
	case o.Endless:
		return "it does not end"
	case o.Twice > 0:
		return "it takes a message twice"
	case o.AfterEmpty > 0 && in.Colleague != holds:
		return "it takes a newcomer that came into an empty queue"
	case o.Incomplete && !mayFail(in):
		return "it fails without a reason"
	case !canTell:
		return ""
	case o.Newcomers > 0 && !likeWrongClock:
		return "it takes a newcomer"
	case o.Missed > o.Newcomers && !o.Incomplete:
		return "it misses a message, and does not say so"
	case o.Missed > o.Taken && in.hasRightClock() && !mayLeaveSome:
		return "it leaves a message that nobody else has taken"
	}
	return ""
}

// mayFail reports whether a reader can have a reason not to find all old messages.
func mayFail(in incident) bool {
	hasNewcomers := in.Trickle > 0 || in.Burst > 0 || in.FailAgain
	// The stop has checked its clock, so the reader's own clock is wrong.
	doubtsStop := in.TimeHeader == wire.HeaderPass && in.Skew > clockTolerance
	// An identical message from a clock that is ahead looks like one that has failed again.
	doubtsTwins := in.Twins && in.Action == replaying && in.Skew > 0
	doubtsNewcomers := hasNewcomers && !in.hasRightClock()
	// By a wrong other clock, old messages can look like newcomers in place of removed ones.
	otherClockIsWrong := in.OtherClock != 0 && in.OtherClock != in.Skew
	doubtsOld := otherClockIsWrong && (hasNewcomers || in.TimeHeader == wire.HeaderPass)
	doubts := doubtsStop || doubtsTwins || doubtsNewcomers || doubtsOld
	return in.Colleague != nobody || isOutrun(in) || doubts
}

// isOutrun reports whether newcomers arrive at over a quarter of the network's speed, while the
// reader must skip many messages to find the old ones.
func isOutrun(in incident) bool {
	skipsMany := in.Priorities || in.Twins
	return skipsMany && in.Trickle > 0 && in.Trickle < 4*in.PerMessage
}
