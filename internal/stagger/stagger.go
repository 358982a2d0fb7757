// Package stagger spreads the periodic calls of many members over time, and makes them rarer when they
// would exceed a rate.
package stagger

import (
	"context"
	"math"
	"sync"
	"time"
)

// A Schedule gives each of its members one turn in each round. The zero value has no members.
type Schedule struct {
	mu            sync.Mutex
	began         time.Time // when the first of the present members joined
	joins         int       // since then
	callsPerRound int       // of a round
}

// A Limit says how long a round takes.
type Limit struct {
	Rate     float64       // calls a second, unless the round would take longer than Longest
	MinRound time.Duration // even with few members
	MaxRound time.Duration // 0 means no limit
}

// A Slot is a member's place in a Rota.
type Slot struct {
	schedule *Schedule
	calls    int
	phase    float64 // the part of a round that comes before its turn
}

// Join adds a member that makes the given number of calls in each turn, at least one.
func (s *Schedule) Join(calls int) *Slot {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.callsPerRound == 0 {
		s.began, s.joins = time.Now(), 0
	}
	// Multiples of the golden ratio fill a round evenly, however many there are.
	_, phase := math.Modf(float64(s.joins) * math.Phi)
	s.joins++
	s.callsPerRound += calls
	return &Slot{schedule: s, calls: calls, phase: phase}
}

// Leave removes the member. Call it once.
func (s *Slot) Leave() {
	s.schedule.mu.Lock()
	defer s.schedule.mu.Unlock()
	s.schedule.callsPerRound -= s.calls
}

// Wait waits for the member's next turn, which is at most a round away. It returns the length of that
// round, or false if ctx has ended.
func (s *Slot) Wait(ctx context.Context, limit Limit) (round time.Duration, ok bool) {
	for from := time.Now(); ctx.Err() == nil; {
		var tick time.Time
		if tick, round = s.nextTick(from, limit); !tick.After(time.Now()) {
			return round, true
		}
		select { // others can join meanwhile
		case <-time.After(min(time.Until(tick), limit.MinRound)):
		case <-ctx.Done():
		}
	}
	return round, false
}

func (s *Slot) nextTick(t time.Time, limit Limit) (tick time.Time, round time.Duration) {
	s.schedule.mu.Lock()
	defer s.schedule.mu.Unlock()
	round = time.Duration(float64(s.schedule.callsPerRound) / limit.Rate * float64(time.Second))
	if limit.MaxRound > 0 {
		round = min(round, limit.MaxRound)
	}
	round = max(round, limit.MinRound)
	first := s.schedule.began.Add(time.Duration(s.phase*float64(round)) - round)
	return t.Add(round - t.Sub(first)%round), round
}
