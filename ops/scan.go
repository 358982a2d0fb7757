package ops

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// A ScanConfig configures [Operator.ScanDelayed] and [Operator.StopDelayed].
type ScanConfig struct {
	// DropUserIDs allows a message to lose its UserId; see [ErrUserID]. Defaults to false.
	DropUserIDs bool
	// Progress is called after each batch. Defaults to none.
	Progress func(Result)
	// Scope says which holding queues can have a match. Defaults to all.
	Scope Scope
}

// ErrOtherReader means that a scan has ended, because another client is reading the levels.
var ErrOtherReader = errors.New("ladder: another client is reading the levels, so messages would be missed")

// ScanDelayed calls f once with each message that waits in the levels, in no particular order. It
// is a tool for incidents. A program that must look up or cancel its messages needs timers.
//
// A level cannot be read without disturbing it, so ScanDelayed publishes each message anew, like
// [Operator.Realign]. It has the same requirements, and these risks:
//   - If the process is killed, or the broker does not confirm in time, up to 200 messages can be
//     duplicated. Call Realign afterwards. When ctx ends, the scan has ten seconds to end cleanly.
//   - If a publisher's clock was behind, its messages become early by the difference.
//   - The broker stores each message again before it frees the old copy. An alarm ends the scan
//     with [ladder.ErrBlocked].
//
// Publishers and consumers can keep running, and [Operator.Rate] limits the load. f must be quick,
// because the messages of a batch cannot fall due while it runs. The scan also ends at [ErrUserID]
// and [ErrOtherReader]. Result.Done counts the republished messages, and Result.Unseen says which
// messages the scan could not see.
//
// Result.Kept and Result.Errors have the messages that cannot be republished. They are put back
// when their level has been read. f can get them twice, and does not get those with invalid routing
// keys.
//
// A scan cannot read holding queues. If those in config.Scope have messages, or cannot be counted,
// Result.Errors begins with [ErrHolding]. Where such queues exist, a scan takes at least 15 seconds,
// because the broker's statistics can be that old.
func (o *Operator) ScanDelayed(ctx context.Context, config ScanConfig, f func(Delayed)) (Result, error) {
	if f == nil {
		return Result{}, fmt.Errorf("%w: the function for the messages is nil", ladder.ErrInvalidConfig)
	}
	chooseNone := func(m Delayed) bool {
		f(m)
		return false
	}
	return o.scanLevels(ctx, scanning, &levelScan{ScanConfig: config, choose: chooseNone})
}

// StopDelayed is a [Operator.ScanDelayed] that moves the messages for which choose returns true to
// [ladder.Ladder.StoppedQueue]. It declares that queue, and fails if a policy would delete messages
// there. The messages stay in it until [Operator.ReplayStopped] or [Operator.DropStopped].
// Result.Done counts the stopped messages, and Result.Kept all others. If choose uses a [Filter],
// check Result.Errors for [ErrInsideNumber].
//
// If a replay may be putting stopped messages back meanwhile, Result.Unseen says so, or
// Result.Errors if nothing was stopped. A replay of a few messages can go unnoticed.
//
// A stopped message without a valid due time gets the latest time at which it could have been due.
func (o *Operator) StopDelayed(ctx context.Context, config ScanConfig, choose func(Delayed) bool) (Result, error) {
	if choose == nil {
		return Result{}, fmt.Errorf("%w: choose is nil: it must select the messages to stop", ladder.ErrInvalidConfig)
	}
	var left Result
	chooseGuarded := func(m Delayed) bool {
		m.guard = newNumberGuard()
		chosen := choose(m)
		if err := m.guard.check(m.MessageID, chosen); err != nil {
			left.addError(err)
			return false
		}
		return chosen
	}
	result, err := o.scanLevels(ctx, stopping, &levelScan{ScanConfig: config, choose: chooseGuarded})
	result.add(Result{Errors: left.Errors}) // the scan has counted these messages as kept
	return result, err
}

// A levelScan has what a scan adds to a pass through the levels.
type levelScan struct {
	ScanConfig
	choose func(Delayed) (stop bool)
	routes *snapshot.Resolver
}

func (o *Operator) scanLevels(ctx context.Context, mode passMode, scan *levelScan) (result Result, err error) {
	if err := o.checkRate(); err != nil {
		return result, err
	}
	action := ActionScan
	if mode == stopping {
		action = ActionStop
	}
	o, end := o.beginAction(ctx, action, "")
	defer func() { end(result.Done, err) }()
	r, err := o.newPass(ctx, mode, scan.Progress)
	if err != nil {
		return result, err
	}
	if scan.routes, err = snapshot.NewResolver(ctx, &o.client); err != nil {
		return result, err
	}
	r.scan = scan
	r.dropUserIDs = scan.DropUserIDs
	r.limiter.Rate = o.replayRate
	began := time.Now()
	err = o.untilAlarm(ctx, func(ctx context.Context) error {
		return r.run(ctx, func(s *session.Session) error {
			if mode == stopping {
				return r.stop(ctx, s)
			}
			o.recorder.recordBeginning()
			return r.republishLevels(ctx, s)
		})
	})
	if err == nil {
		r.reportUnreached(ctx, began)
	}
	return r.result, err
}

// stop makes the pass of a stop, and reports a replay that may be undoing it.
func (r *rescheduler) stop(ctx context.Context, s *session.Session) error {
	// Declare the queue before counting it, or the broker would log an error.
	if err := r.from.declareStopped(ctx); err != nil {
		return err
	}
	queue := r.from.client.Ladder.StoppedQueue()
	before, _ := broker.Count(ctx, s, queue) // a stop must work even if the count fails
	r.from.recorder.recordBeginning()
	if err := r.republishLevels(ctx, s); err != nil {
		return err
	}
	after, err := broker.Count(ctx, s, queue)
	hadReader := before.Consumers > 0 || after.Consumers > 0
	// A replay that has begun and ended during the pass shows only in the queue's length.
	someHaveLeft := err == nil && after.Messages < before.Messages+r.result.Done
	if hadReader || someHaveLeft {
		r.reportReplay()
	}
	return nil
}

// reportReplay warns of a replay. If nothing was stopped, the warning is an error, because callers
// repeat a stop until it stops nothing, and would then consider their work done.
func (r *rescheduler) reportReplay() {
	const warning = "another client has read the stopped messages, so a replay may be putting some back: repeat the stop when the replay has ended"
	if r.result.Done == 0 {
		r.result.addFirstError(errors.New(warning))
	} else {
		r.result.Unseen = slices.Insert(r.result.Unseen, 0, warning)
	}
}

// recordStop notes a stopped message in the journal.
func (o *Operator) recordStop(m *Delayed) {
	note, due := o.newStoppedNote(m)
	note.Again = due != 0
	note.Due = due
	o.recorder.recordMessage(note)
}

// untilAlarm calls f with a context that ends when the broker raises an alarm.
func (o *Operator) untilAlarm(ctx context.Context, f func(context.Context) error) error {
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	check := func() {
		// If the request fails, an alarm still ends the scan when a publish times out.
		if alarms, _ := o.client.Management.Alarms(ctx); len(alarms) > 0 {
			cancel(fmt.Errorf("%w: node %s has a %s alarm", ladder.ErrBlocked, alarms[0].Node, alarms[0].Resource))
		}
	}
	check()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	watching.Go(func() {
		for await.Sleep(ctx, time.Second) == nil {
			check()
		}
	})
	err := f(ctx)
	if cause := context.Cause(ctx); err != nil && cause != nil && !errors.Is(err, cause) {
		return fmt.Errorf("%w: %w", cause, err)
	}
	return err
}

// reportUnreached says in the result which messages outside the levels a scan has not seen.
func (r *rescheduler) reportUnreached(ctx context.Context, began time.Time) {
	addUnseen := func(what string) { r.result.Unseen = append(r.result.Unseen, "not seen: "+what) }
	addUnseen("any messages that fell due before the scan reached them, or were sent while it ran")
	report, err := r.from.Survey(ctx)
	if err != nil {
		addUnseen("any messages that are stuck, which could not be counted: " + err.Error())
	} else if report.Stuck > 0 {
		addUnseen(humanize.Count(int(report.Stuck), "stuck message"))
	}
	if !r.brokerHolds && !showsHeldMessages(report) { // another node of the cluster can be newer
		return
	}
	scope := r.scan.Scope
	count := r.from.countHolding(ctx, scope.holdingQueues(r.from.client.Ladder, report), began, scope.DueSince)
	if err := count.report(&r.result); err != nil {
		r.result.addFirstError(err)
	}
}
