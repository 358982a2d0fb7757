package ops

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/ops/internal/change"
	"github.com/rabbitladder/ladder/ops/internal/site"
)

// errLeaving marks a message that has just become ready, as each does before it expires.
var errLeaving = errors.New("it is about to leave its holding queue")

// dueOfReady returns when a ready message of a holding queue is due. An error says why it must
// stay.
//
// The broker hands out no expired message, and does not say when one arrived. Only the whole
// expiration from now on is therefore certain not to be early.
func dueOfReady(now, notBefore time.Time, expiration string, allowance time.Duration) (time.Time, error) {
	ms, err := strconv.ParseInt(expiration, 10, 64)
	expires, delay, overdue := err == nil, time.Duration(ms)*time.Millisecond, now.Sub(notBefore)
	isWrong := notBefore.Before(now.AddDate(-1, 0, 0)) || expires && -overdue > delay+time.Minute
	switch {
	case isWrong && !expires:
		return time.Time{}, errNoInstant
	case isWrong:
		return now.Add(delay), nil
	case !expires || overdue < -clockTolerance: // the broker has not held it
		return notBefore, nil
	case overdue < 2*clockTolerance:
		return time.Time{}, errLeaving
	case delay-overdue > allowance:
		return time.Time{}, fmt.Errorf("it blocks its holding queue until it expires: its publisher's clock may be behind, "+
			"so a copy would have to wait all of %s again", delay.Round(time.Second))
	}
	return now.Add(delay), nil
}

// requireAllMoved returns an error if messages that a move cannot read are still in the ladder.
func (o *Operator) requireAllMoved(ctx context.Context, result *Result) error {
	held, err := o.countHolding(ctx, result)
	if err == nil && o.site.Management != nil {
		err = o.requireNoneHeld(ctx, result)
	}
	if len(held) == 0 {
		return err
	}
	if stuck, ok := errors.AsType[*ladder.NotEmptyError](err); ok {
		maps.Copy(held, stuck.Messages)
	} else if err != nil {
		return err
	}
	return &stillHoldingError{o.site.Ladder, result.Holding, &ladder.NotEmptyError{Messages: held}}
}

// countHolding returns the number of messages for each holding queue that has any. It notes their
// sum in result, or that it is unknown.
func (o *Operator) countHolding(ctx context.Context, result *Result) (held map[string]int, err error) {
	const unseen = "messages in holding queues, which are not moved and need this ladder: "
	queues, err := change.ExistingHolding(ctx, &o.site, o.site.Ladder.HoldingQueues())
	if err != nil || len(queues) == 0 {
		return nil, err
	}
	if o.site.Management == nil {
		result.Unseen = append(result.Unseen, unseen+"only the management API counts them")
		return nil, ctx.Err()
	}
	if err := await.Sleep(ctx, site.StatisticsAge); err != nil {
		return nil, err
	}
	err = change.RequireNone(ctx, &o.site, queues, change.CountAll)
	if found, ok := errors.AsType[*ladder.NotEmptyError](err); ok {
		held = found.Messages
	} else if err != nil {
		return nil, fmt.Errorf("ladder: counting the %s%w", unseen, err)
	}
	for _, n := range held {
		result.Holding += n
	}
	return held, ctx.Err()
}

// A stillHoldingError replaces the text of a NotEmptyError, which is about removing a ladder.
type stillHoldingError struct {
	ladder   *ladder.Ladder
	messages int
	cause    *ladder.NotEmptyError
}

func (e *stillHoldingError) Error() string {
	return fmt.Sprintf("ladder: messages in holding queues cannot be moved, and %s still has %d: "+
		"keep it and its bindings until it has delivered them", e.ladder, e.messages)
}

func (e *stillHoldingError) Unwrap() error { return e.cause }
