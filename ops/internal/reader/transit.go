package reader

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// A Transit waits for messages that have expired in one level and not yet reached the next. Nobody
// can read them meanwhile, and a burst can take many seconds. AMQP does not count them, and the
// statistics are too old, so a Transit watches whether the lower levels grow. If they keep growing
// although no level has dead letters, publishers are the cause, and only faster growth counts.
type Transit struct {
	Client     *broker.Client
	Session    *session.Session
	Levels     []string // the lowest first
	Initial    int      // the messages in all levels at the first call of Await
	Unfinished bool     // a burst may still have been on its way after maxTransitWait

	watched []watchedLevel
}

type watchedLevel struct {
	length      int
	countedAt   time.Time
	uncounted   bool      // the level did not answer the last time, which a burst can cause
	occupied    bool      // the level may have had messages at some time
	rates       []float64 // each measured growth, in messages a second
	publishRate float64   // the part of the growth that publishers explain
}

const (
	transitInterval = 200 * time.Millisecond // far longer than a single message needs
	// minBurst is the least growth in an interval that counts as a burst. A dead-letter worker
	// passes on this many messages at once.
	minBurst = 32
	// maxTransitWait is long enough for a burst to show in the management API.
	maxTransitWait = 10 * time.Second
)

// Await waits until no burst is on its way to level k or below. Call it before reading each level,
// beginning with the highest.
func (t *Transit) Await(ctx context.Context, k int) error {
	switch {
	case t.watched == nil:
		t.watched = make([]watchedLevel, k+1)
		t.Initial = t.measureGrowth(ctx, k)
	case t.watched[k+1].occupied:
		t.measureGrowth(ctx, k)
	default:
		return nil
	}
	for began := time.Now(); time.Since(began) < maxTransitWait; {
		if err := await.Sleep(ctx, transitInterval); err != nil {
			return err
		}
		if t.measureGrowth(ctx, k) < minBurst || t.Unfinished {
			return nil
		}
	}
	totals, _ := t.Client.Management.Totals(ctx, t.Client.VHost) // a missing count is handled below
	for i := range t.watched {
		level := &t.watched[i]
		q := totals[t.Levels[i]]
		countMissing := q.Messages == nil || q.Ready == nil || q.Unacknowledged == nil
		mayHaveDeadLetters := countMissing || *q.Messages-*q.Ready-*q.Unacknowledged >= minBurst
		mayFeedLevels := mayHaveDeadLetters && i > 0 // level 0 feeds no level
		t.Unfinished = t.Unfinished || level.uncounted || mayFeedLevels
		// The lower quartile leaves out bursts that have ended.
		if len(level.rates) > 0 {
			slices.Sort(level.rates)
			level.publishRate = level.rates[len(level.rates)/4]
			level.rates = nil
		}
	}
	return nil
}

// measureGrowth returns how many more messages the levels have gained than publishers explain.
func (t *Transit) measureGrowth(ctx context.Context, highest int) (growth int) {
	counted := broker.CountAll(ctx, t.Session, t.Levels[:highest+1])
	for k := 0; k <= highest && ctx.Err() == nil; k++ {
		level := &t.watched[k]
		var err error
		state, ok := counted[t.Levels[k]]
		if !ok {
			state, err = broker.Count(ctx, t.Session, t.Levels[k]) // reading reports other errors
		}
		level.uncounted = errors.Is(err, broker.ErrUncounted)
		if level.uncounted {
			growth += minBurst
			level.occupied = true
			continue
		}
		growth += level.record(state.Messages)
	}
	return growth
}

// record stores the level's length, and returns the part of its gain that publishers don't explain.
func (l *watchedLevel) record(length int) (growth int) {
	gain := max(length-l.length, 0)
	elapsed := time.Since(l.countedAt)
	rate := float64(gain) / elapsed.Seconds()
	if elapsed >= transitInterval && length >= l.length {
		l.publishRate = min(l.publishRate, 2*rate) // a publisher that has ended must not hide a burst
	}
	l.rates = append(l.rates, rate)
	l.length = length
	l.countedAt = time.Now()
	l.occupied = l.occupied || length > 0
	explained := int(l.publishRate * elapsed.Seconds())
	return max(gain-explained, 0)
}
