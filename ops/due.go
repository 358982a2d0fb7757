package ops

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/wire"
)

// This file decides how long a message that was read from a level must still wait.

// A waitingMessage is a message of a level, prepared for republishing.
type waitingMessage struct {
	wire.Republished
	parsed     *ladder.Delivery
	hasDueTime bool     // if not, NotBefore is the latest time at which the message can be due
	isCopy     bool     // this pass has already republished the message
	shown      *Delayed // set if the message is being stopped
}

// prepare returns the message to republish with its due time, or an error if the message must stay.
func (r *rescheduler) prepare(level int, raw amqp.Delivery) (*waitingMessage, error) {
	l := r.from.client.Ladder
	units, destination, err := l.ParseKey(wire.LadderKey(&raw))
	if hasCopiedCC(l, &raw) {
		err = errCopiedCC
	}
	if err != nil {
		return nil, err
	}
	d := l.ParseDelivery(raw)
	if r.mode == moving {
		if destination, err = resolveDestination(r.targetRoutes, destination, d); err != nil {
			return nil, err
		}
	}
	now, unit := time.Now(), l.Config().Unit
	m := &waitingMessage{parsed: d, hasDueTime: true, Republished: wire.Republished{
		Delivery: &d.Delivery, Target: wire.ThroughLadder, Destination: destination, NotBefore: d.NotBefore, Margin: r.clockMargin,
	}}
	if level == noLevel {
		m.NotBefore, err = readyMessageDueTime(now, d.NotBefore, raw.Expiration, r.from.config.Allowance)
		return m, err
	}
	// At worst, the message still has to wait in this level and in all lower levels of its key.
	latest := now.Add(time.Duration(units&(1<<(level+1)-1)) * unit)
	// The header ladder-not-before can be missing, or wrong if a program sets it itself.
	isWrong := d.NotBefore.Before(now.AddDate(-1, 0, 0)) || d.NotBefore.After(latest.Add(time.Minute))
	switch {
	case isWrong:
		m.NotBefore, m.hasDueTime = latest, false
	case !r.from.client.Format.HasDueTimes:
		// Another library's header can be stale, so wait at least for the remaining lower levels.
		if least := now.Add(time.Duration(units&(1<<level-1)) * unit); d.NotBefore.Before(least) {
			m.NotBefore = least
		}
	}
	m.Margin = min(m.Margin, max(latest.Sub(m.NotBefore), 0))
	return m, nil
}

// hasCopiedCC reports whether both the routing key and the header CC have a ladder's key. That
// happens if another program delays a message from an exchange again, with all its headers.
func hasCopiedCC(l *ladder.Ladder, raw *amqp.Delivery) bool {
	_, hasCC := wire.LadderCC(raw.Headers)
	_, _, err := l.ParseKey(raw.RoutingKey)
	return hasCC && err == nil
}

var errCopiedCC = errors.New("its due time is unknown, because its publisher has copied the header CC of an earlier delay: that program must remove CC")

var errInvalidNotBefore = errors.New("its header " + ladder.HeaderNotBefore + " is missing or impossible: it must be the time at which the message is due, in milliseconds since 1970")

// errAboutToExpire means that a message has just become due and will leave its holding queue soon.
var errAboutToExpire = errors.New("it is about to leave its holding queue")

// readyMessageDueTime returns when a ready message of a holding queue is due. An error says why the
// message must stay in that queue.
//
// The message could be read, so its TTL has not run out. The broker does not say how much is left.
// To be sure that the message is not early, it must wait for the whole TTL again.
func readyMessageDueTime(now, notBefore time.Time, expiration string, allowance time.Duration) (time.Time, error) {
	ms, err := strconv.ParseInt(expiration, 10, 64)
	expires, delay, overdue := err == nil, time.Duration(ms)*time.Millisecond, now.Sub(notBefore)
	isWrong := notBefore.Before(now.AddDate(-1, 0, 0)) || expires && -overdue > delay+time.Minute
	switch {
	case isWrong && !expires:
		return time.Time{}, errInvalidNotBefore
	case isWrong:
		return now.Add(delay), nil
	case !expires || overdue < -maxClockDifference: // the broker did not delay this message
		return notBefore, nil
	case overdue < 2*maxClockDifference:
		return time.Time{}, errAboutToExpire
	case delay-overdue > allowance:
		return time.Time{}, fmt.Errorf("it blocks its holding queue until it expires: its publisher's clock may be behind, "+
			"so a copy would have to wait all of %s again", delay.Round(time.Second))
	}
	return now.Add(delay), nil
}

// measureClockMargin returns the most that this machine's clock can be ahead of the broker's. A
// republished message must wait that much longer, so that it cannot be early. A difference of
// maxClockDifference or more is an error, because nobody knows which clock the publishers share.
func (o *Operator) measureClockMargin(ctx context.Context) (time.Duration, error) {
	if o.client.Management == nil {
		return 0, fmt.Errorf("%w: the management URL is missing: only the management API shows the broker's time", ladder.ErrInvalidConfig)
	}
	ahead, err := o.client.Management.ClockDifference(ctx)
	if ctx.Err() != nil {
		return 0, context.Cause(ctx)
	}
	if err != nil {
		return 0, err
	}
	if ahead.Abs() < maxClockDifference {
		return max(ahead+management.ClockAccuracy, 0), nil
	}
	direction := "ahead of"
	if ahead < 0 {
		direction = "behind"
	}
	return 0, fmt.Errorf("ladder: this machine's clock is about %s %s the broker's, which would make messages early or late: correct it, or use another machine",
		ahead.Abs().Round(time.Second), direction)
}

// maxClockDifference is how far this machine's clock may be from the broker's. It allows one
// second, plus half a second because the broker reports only whole seconds.
const maxClockDifference = 1500 * time.Millisecond
