package ladder

import (
	"time"

	"github.com/rabbitladder/ladder/internal/confirm"
)

// A PublishOption is an option for one publish, such as [WithSlack].
type PublishOption interface {
	applyPublish(publishOptions) publishOptions
}

// WithSlack lets a message arrive up to the given time late, so that it can pass through fewer
// queues: see [Ladder.UnitsWithin]. The option overrides Config.Slack, even with 0. With a negative
// slack, all messages of the publish fail with [ErrInvalidMessage].
//
// Allow a little extra, because the time spent sending counts against the slack. For example, to
// round a delay of 60 s up to 64 s, the slack must be just over 4 s.
func WithSlack(slack time.Duration) PublishOption { return slackOption(slack) }

// WithDeadline sets the time from which a message must not be handled any more. A [Consumer] then
// does not call its handler, and sends the message to the failed queue with [ErrTooOld]. A retry
// that would be due at or after the deadline goes there at once. See Delivery.Expires.
//
// The zero time means no deadline. A deadline in the past, or before the due time, is no error: the
// message fails when it arrives. If Message.Deadline is set too, the earlier one counts. RabbitMQ
// does not enforce the deadline, so a plain consumer must check [HeaderDeadline] itself.
func WithDeadline(deadline time.Time) PublishOption { return deadlineOption(deadline) }

type publishOptions struct {
	deadline   time.Time
	slack      time.Duration
	slackGiven bool // if false, Config.Slack applies
	wholeDelay bool
	relay      *confirm.Relay // or nil
	split      splitOption    // or nil
}

type slackOption time.Duration

func (o slackOption) applyPublish(p publishOptions) publishOptions {
	p.slack = time.Duration(o)
	p.slackGiven = true
	return p
}

type deadlineOption time.Time

func (o deadlineOption) applyPublish(p publishOptions) publishOptions {
	p.deadline = time.Time(o)
	return p
}

// The remaining options are for the other packages of this repository; see inside.go.

// splitOption takes each message's exchange and routing key from its destination. For an ordinary
// destination, it returns no exchange. Only relays use the option, so it also keeps HeaderTimerKey.
type splitOption func(destination string) (exchange, key string)

func (o splitOption) applyPublish(p publishOptions) publishOptions {
	p.split = o
	return p
}

// relayOption sets NackIsFinal and Relay of a confirm.Message.
type relayOption struct{ relay *confirm.Relay }

func (o relayOption) applyPublish(p publishOptions) publishOptions {
	p.relay = o.relay
	return p
}

// wholeDelayOption counts the delay from when the message is sent, instead of from the call.
type wholeDelayOption struct{}

func (wholeDelayOption) applyPublish(p publishOptions) publishOptions {
	p.wholeDelay = true
	return p
}
