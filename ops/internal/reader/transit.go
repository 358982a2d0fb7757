package reader

import (
	"context"
	"errors"
	"time"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// A Transit waits for messages that have expired in one level and not yet reached the next. Nobody
// can read them meanwhile, and a burst can take many seconds. AMQP does not count them, and the
// statistics are too old, so a Transit watches whether the lower levels grow.
type Transit struct {
	Session    *session.Session
	Levels     []string // the lowest first
	Initial    int      // the messages in all levels at the first call of Await
	Unfinished bool     // the levels were still growing after maxTransitWait

	lengths  []int
	occupied []bool // the level had messages at some time
	waited   time.Duration
}

const (
	transitInterval = 200 * time.Millisecond // far longer than a single message needs
	// minBurst is the least growth in an interval that counts as a burst. A dead-letter worker
	// passes on this many messages at once.
	minBurst = 32
	// maxTransitWait is for all levels together, because busy publishers also make the levels grow.
	maxTransitWait = 10 * time.Second
)

// Await waits until no burst is on its way to level k or below. Call it before reading each level,
// beginning with the highest.
func (t *Transit) Await(ctx context.Context, k int) error {
	switch {
	case t.lengths == nil:
		t.lengths, t.occupied = make([]int, k+1), make([]bool, k+1)
		t.Initial = t.measureGrowth(ctx, k)
	case t.occupied[k+1]:
		t.measureGrowth(ctx, k)
	default:
		return nil
	}
	for {
		began := time.Now()
		if err := await.Sleep(ctx, transitInterval); err != nil || t.measureGrowth(ctx, k) < minBurst {
			return err
		}
		t.waited += time.Since(began)
		if t.waited >= maxTransitWait {
			t.Unfinished = true
			return nil
		}
	}
}

func (t *Transit) measureGrowth(ctx context.Context, highest int) (growth int) {
	for k := 0; k <= highest && ctx.Err() == nil; k++ {
		state, err := broker.Count(ctx, t.Session, t.Levels[k]) // reading reports other errors
		if errors.Is(err, broker.ErrUncounted) {                // a burst can keep a level from answering
			state.Messages = t.lengths[k] + minBurst
		}
		growth += max(state.Messages-t.lengths[k], 0)
		t.lengths[k], t.occupied[k] = state.Messages, t.occupied[k] || state.Messages > 0
	}
	return growth
}
