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
	mu     sync.Mutex
	began  time.Time // when the first of the present members joined
	joined int       // since then
	calls  int       // of a round
}

// A Limit says how long a round takes.
type Limit struct {
	Rate     float64       // calls a second, unless the round would take longer than Longest
	Shortest time.Duration // even with few members
	Longest  time.Duration // 0 means no limit
}

// A Slot is a member's place in a Rota.
type Slot struct {
	rota  *Schedule
	calls int
	phase float64 // the part of a round that comes before its turn
}

// Join adds a member that makes the given number of calls in each turn, at least one.
func (r *Schedule) Join(calls int) *Slot {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.calls == 0 {
		r.began, r.joined = time.Now(), 0
	}
	// Multiples of the golden ratio fill a round evenly, however many there are.
	_, phase := math.Modf(float64(r.joined) * math.Phi)
	r.joined++
	r.calls += calls
	return &Slot{rota: r, calls: calls, phase: phase}
}

// Leave removes the member. Call it once.
func (s *Slot) Leave() {
	s.rota.mu.Lock()
	defer s.rota.mu.Unlock()
	s.rota.calls -= s.calls
}

// Wait waits for the member's next turn, which is at most a round away. It returns the length of that
// round, or false if ctx has ended.
func (s *Slot) Wait(ctx context.Context, limit Limit) (round time.Duration, ok bool) {
	for from := time.Now(); ctx.Err() == nil; {
		var turn time.Time
		if turn, round = s.turnAfter(from, limit); !turn.After(time.Now()) {
			return round, true
		}
		select { // others can join meanwhile
		case <-time.After(min(time.Until(turn), limit.Shortest)):
		case <-ctx.Done():
		}
	}
	return round, false
}

func (s *Slot) turnAfter(t time.Time, limit Limit) (turn time.Time, round time.Duration) {
	s.rota.mu.Lock()
	defer s.rota.mu.Unlock()
	round = time.Duration(float64(s.rota.calls) / limit.Rate * float64(time.Second))
	if limit.Longest > 0 {
		round = min(round, limit.Longest)
	}
	round = max(round, limit.Shortest)
	first := s.rota.began.Add(time.Duration(s.phase*float64(round)) - round)
	return t.Add(round - t.Sub(first)%round), round
}
