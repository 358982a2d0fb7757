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
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/wire"
)

// This file decides how long a message that was read from a level must still wait.

// A waitingMessage is a message of a level, prepared for republishing.
type waitingMessage struct {
	wire.Republished
	parsed      *ladder.Delivery
	level       int      // where the original waits; can be noLevel
	units       uint64   // the delay in the original's routing key
	expiration  string   // the original's TTL
	earlierMark string   // the original's wire.HeaderPass, if any
	hasDueTime  bool     // if not, NotBefore is the latest time at which the message can be due
	shown       *Delayed // set if the message is being stopped
}

// parse returns a message whose due time is not set yet, or an error if the message must stay.
func (r *rescheduler) parse(raw *amqp.Delivery, level int) (*waitingMessage, error) {
	l := r.from.client.Ladder
	if hasCopiedCC(l, raw) {
		return nil, errCopiedCC
	}
	units, destination, err := l.ParseKey(wire.LadderKey(raw))
	if err != nil {
		return nil, err
	}
	d := l.ParseDelivery(*raw)
	earlierMark, _ := raw.Headers[wire.HeaderPass].(string)
	return &waitingMessage{
		Delivery:     &d.Delivery,
		Target:       wire.ThroughLadder,
		Destination:  destination,
		ZeroPriority: session.HasZeroPriority(raw),
		KeepUserID:   !r.dropUserIDs,
		parsed:       d,
		level:        level,
		units:        units,
		expiration:   raw.Expiration,
		earlierMark:  earlierMark,
	}, nil
}

// setDueTime sets how long a message's copy waits, or returns an error if the message must stay.
func (r *rescheduler) setDueTime(m *waitingMessage) (err error) {
	now := time.Now()
	m.NotBefore = m.parsed.NotBefore
	m.Margin = r.clockMargin
	m.hasDueTime = true
	if m.level == noLevel {
		m.NotBefore, err = readyMessageDueTime(now, m.NotBefore, m.expiration, r.from.config.Allowance)
		return err
	}
	unit := r.from.client.Ladder.Config().Unit
	// At worst, the message still has to wait in this level and in all lower levels of its key.
	latest := now.Add(m.delayBelow(m.level+1, unit))
	// The header ladder-not-before can be missing, or wrong if a program sets it itself.
	isWrong := m.NotBefore.Before(now.AddDate(-1, 0, 0)) || m.NotBefore.After(latest.Add(time.Minute))
	switch {
	case isWrong:
		m.NotBefore = latest
		m.hasDueTime = false
	case !r.from.client.Format.HasDueTimes:
		// Another library's header can be stale, so wait at least for the remaining lower levels.
		least := now.Add(m.delayBelow(m.level, unit))
		if m.NotBefore.Before(least) {
			m.NotBefore = least
		}
	}
	untilLatest := max(latest.Sub(m.NotBefore), 0)
	m.Margin = min(m.Margin, untilLatest)
	return nil
}

// delayBelow returns how long the original's routing key makes it wait below the given level.
func (m *waitingMessage) delayBelow(level int, unit time.Duration) time.Duration {
	units := m.units & (1<<level - 1)
	return time.Duration(units) * unit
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
	expires := err == nil
	delay := time.Duration(ms) * time.Millisecond
	overdue := now.Sub(notBefore)
	dueLongAgo := notBefore.Before(now.AddDate(-1, 0, 0))
	dueAfterExpiry := expires && -overdue > delay+time.Minute
	isWrong := dueLongAgo || dueAfterExpiry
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
		return 0, fmt.Errorf("%w: the management URL is missing, and only the management API shows the broker's time: set LADDER_MANAGEMENT_URL (ManagementURL in a program)", ladder.ErrInvalidConfig)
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
