// Package stagger spreads the periodic calls of many callers evenly over time. It lengthens the
// period if the calls would otherwise exceed a rate limit.
package stagger

import (
	"context"
	"math"
	"sync"
	"time"
)

// A Schedule divides time into rounds. Callers join it as members, and each member gets one tick
// per round. The zero value has no members.
type Schedule struct {
	mu            sync.Mutex
	began         time.Time // when a member last joined an empty schedule
	next          int       // the number of the next member, which decides its phase
	callsPerRound int
}

// A Limit says how long a round takes.
type Limit struct {
	Rate     float64 // the most calls per second of all members together; 0 means no limit
	MinRound time.Duration
}

// A Slot is a member's place in a Schedule.
type Slot struct {
	schedule *Schedule
	calls    int
	phase    float64 // the position of the member's tick in each round, from 0 to 1
}

// Join adds a member that makes the given number of calls, at least 1, at each tick.
func (s *Schedule) Join(calls int) *Slot {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.callsPerRound == 0 {
		// Processes that start or reconnect together must not tick together. The clock's
		// microseconds are random enough for that, and keep a simulation repeatable.
		s.began = time.Now()
		s.next = s.began.Nanosecond() / 1000
	}
	// Multiples of the golden ratio spread any number of members evenly over a round.
	_, phase := math.Modf(float64(s.next) * math.Phi)
	s.next++
	s.callsPerRound += calls
	return &Slot{schedule: s, calls: calls, phase: phase}
}

// Leave removes the member. Call it once.
func (s *Slot) Leave() {
	s.schedule.mu.Lock()
	defer s.schedule.mu.Unlock()
	s.schedule.callsPerRound -= s.calls
}

// Wait waits for the member's next tick, which is at most a round away, and returns the length of
// the round. ok is false if ctx has ended.
func (s *Slot) Wait(ctx context.Context, limit Limit) (round time.Duration, ok bool) {
	for from := time.Now(); ctx.Err() == nil; {
		var tick time.Time
		if tick, round = s.nextTick(from, limit); !tick.After(time.Now()) {
			return round, true
		}
		select { // wake up at least every MinRound, because the tick moves when members join or leave
		case <-time.After(min(time.Until(tick), limit.MinRound)):
		case <-ctx.Done():
		}
	}
	return round, false
}

func (s *Slot) nextTick(t time.Time, limit Limit) (tick time.Time, round time.Duration) {
	s.schedule.mu.Lock()
	defer s.schedule.mu.Unlock()
	if limit.Rate > 0 {
		round = time.Duration(float64(s.schedule.callsPerRound) / limit.Rate * float64(time.Second))
	}
	round = max(round, limit.MinRound)
	first := s.schedule.began.Add(time.Duration(s.phase*float64(round)) - round)
	return t.Add(round - t.Sub(first)%round), round
}
