package ladder

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/age"
	"github.com/rabbitladder/ladder/internal/consume"
	"github.com/rabbitladder/ladder/internal/gate"
	"github.com/rabbitladder/ladder/internal/phrase"
	"github.com/rabbitladder/ladder/internal/poison"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/wire"
)

// This file reads a received message, and checks whether its handler may get it.

// A receivedMessage is a delivery with all that the worker has read from it. It is a consume.Message.
type receivedMessage struct {
	worker    *worker
	raw       *amqp.Delivery
	delivery  *Delivery
	past      history
	limits    age.Limits
	suspicion poison.Suspicion
	key       string // the result of ConsumerConfig.Key, in compact form
	hasKey    bool   // ConsumerConfig.Key was called, and has returned
	hasLimit  bool   // ConsumerConfig.KeyLimit has returned a limit for that key
	keyErr    error  // the failure of ConsumerConfig.Key or KeyLimit

	slack time.Duration // by how much slack has lengthened the last delay
}

// receive is a consume.ReceiveFunc.
func (w *worker) receive(raw *amqp.Delivery, suspicion poison.Suspicion) consume.Message {
	r := w.parse(raw)
	r.suspicion = suspicion
	return r
}

// parse reads all that the worker needs to know about a message.
func (w *worker) parse(raw *amqp.Delivery) *receivedMessage {
	d, past := w.ladder.parse(*raw)
	d.Queue = w.config.Queue
	if sent, ok := raw.Headers[wire.HeaderSentTime]; ok { // the broker sets it for handlers to read
		d.Headers[wire.HeaderSentTime] = sent
	}
	r := &receivedMessage{worker: w, raw: raw, delivery: d, past: past}
	if !past.deferred { // a deferral has no slack
		r.slack = w.ladder.usedSlack(d, raw)
	}
	r.completeAge()
	w.restoreUserID(d)
	if w.startsAfresh(d, raw) {
		d.Attempt = 1
		r.past.attempt = 1
		r.past.failed = false
	}
	if w.ladder.ownsExchange(raw.Exchange) {
		w.binder.DetectDuplicateRetry(raw.Exchange, raw.RoutingKey)
		w.warnIfUnlisted(d, past)
	}
	return r
}

// completeAge adds what only a consumer knows about the message's age, and sets r.limits.
func (r *receivedMessage) completeAge() {
	d := r.delivery
	maxAge := r.worker.config.MaxAge
	record := r.past.age
	if isFirstDelay := d.FirstDue.Equal(d.NotBefore); isFirstDelay {
		record.FirstDue = d.FirstDue.Add(r.slack)
	}
	record = record.Received(time.Now(), d.NotBefore, d.Expiration, maxAge)
	if !record.Deadline.IsZero() && hasFailedBefore(d, r.raw) {
		record.Enforcement = age.Waived
	}
	r.past.age = record
	r.limits = record.Limits(maxAge)
	d.FirstDue = record.FirstDue
	d.Expires = record.Expires()
}

// restoreUserID restores a retry's original UserId if a valid signature proves it.
func (w *worker) restoreUserID(d *Delivery) {
	signed, ok := wire.ParseOrigin(d.Headers, d.Destination)
	if !ok || d.UserId != "" || signed.User == "" {
		return
	}
	if w.signer.Verify(&signed, &d.Delivery) {
		d.UserId = signed.User
		return
	}
	w.userIDWarning.Do(func() {
		w.logger.Warn("ladder: a message comes back without its UserId, because nothing proves it: it was forged, corrected, "+
			"stored under another password or SigningKey, or moved to the failed queue by RabbitMQ; users with the tag impersonator keep it",
			"queue", d.Queue, "message_id", d.MessageId)
	})
}

// startsAfresh reports whether a message has failed in another queue, and was then stored in this
// one or dead-lettered to it. A retry that an operator has redirected keeps its attempt.
func (w *worker) startsAfresh(d *Delivery, raw *amqp.Delivery) bool {
	if d.Failure == nil || d.Failure.Queue == d.Queue {
		return false
	}
	wasStored := raw.Exchange == "" // retries come from the ladder's exchanges
	return wasStored || len(w.ladder.deathsOutsideLadders(raw.Headers)) > 0
}

// hasFailedBefore reports whether a consumer has stored a message in a failed queue, or RabbitMQ has
// dead-lettered it into one. Any other dead-letter queue may have the same handler as the first
// queue, so a deadline still applies there. The header counts on any route, because a publisher who
// could forge it could also leave out the deadline.
func hasFailedBefore(d *Delivery, raw *amqp.Delivery) bool {
	wasStored := enforcementIn(raw.Headers) == age.Waived
	return wasStored || slices.ContainsFunc(d.Deaths, func(death Death) bool { return FailedQueue(death.Queue) == d.Queue })
}

// Arrival calls ConsumerConfig.Key and ConsumerConfig.KeyLimit.
func (r *receivedMessage) Arrival() gate.Arrival {
	a := gate.Arrival{Hurried: wire.IsHurried(r.raw.Headers)}
	if r.worker.checkReadable(r.raw.Headers) == nil {
		a.Limit, r.keyErr = r.readKey()
	}
	a.Key = r.key
	r.hasLimit = a.Limit != gate.Limit{}
	if r.past.deferred {
		a.DeferredUntil = r.delivery.NotBefore
	}
	if r.past.deferred && a.Hurried {
		r.worker.busy.removeHurried(r.key)
	}
	return a
}

// readKey sets the message's customer key, and returns that key's limit.
func (r *receivedMessage) readKey() (gate.Limit, error) {
	config := &r.worker.config
	var limit gate.Limit
	call := Recover(func(_ context.Context, d *Delivery) (err error) {
		key := config.Key(d)
		// Clone the customer key, because it may be part of a large string.
		r.key = strings.Clone(wire.CompactKey(key))
		r.hasKey = true
		limit, err = limitOf(config.KeyLimit, key)
		return err
	})
	switch err := call(context.Background(), new(r.delivery.forHandler())); {
	case err == nil:
		return limit, nil
	case r.hasKey:
		return limit, fmt.Errorf("ConsumerConfig.KeyLimit: %w", err)
	default:
		return limit, fmt.Errorf("ConsumerConfig.Key: %w", err)
	}
}

// Handle calls the user's handler, unless check refuses the message or it yields its probe.
func (r *receivedMessage) Handle(lifetimes consume.Lifetimes, permit gate.Permit, slot *consume.Slot) {
	w, d := r.worker, r.delivery
	err := w.check(r)
	if err == nil && !permit.Yield(d.MessageId) {
		w.attempt(lifetimes, r, permit, slot, nil)
		return
	}
	permit.Refund()
	slot.Release()
	if err == nil { // a second is just enough for the customer key's other messages to overtake
		err = w.deferMessage(lifetimes, r, time.Second.Truncate(w.ladder.config.Unit), consume.ForKey)
	}
	w.refuse(lifetimes, r, err)
}

// Defer lets the message wait in the ladder.
func (r *receivedMessage) Defer(lifetimes consume.Lifetimes, delay time.Duration, reason consume.DeferReason) {
	err := r.worker.check(r)
	if err == nil {
		err = r.worker.deferMessage(lifetimes, r, delay, reason)
	}
	r.worker.refuse(lifetimes, r, err)
}

// MoveToBack sends the message to the end of its queue.
func (r *receivedMessage) MoveToBack(lifetimes consume.Lifetimes) {
	if err := r.worker.checkUnkeyed(r); err != nil {
		r.worker.refuse(lifetimes, r, err)
	} else {
		r.worker.moveToBack(lifetimes, r)
	}
}

var errAlreadyFailed = errors.New("the message waits for the failed queue")

// check returns the reason to fail a message without calling the handler, or nil.
func (w *worker) check(r *receivedMessage) error {
	if err := w.checkReadable(r.raw.Headers); err != nil {
		return err
	}
	if r.past.failed {
		return errAlreadyFailed
	}
	return cmp.Or(r.checkAge(), r.keyErr)
}

// checkUnkeyed is like check, for a message that is about to be copied without a call of
// ConsumerConfig.Key. An old message then fails at a later delivery, where its customer key is known.
func (w *worker) checkUnkeyed(r *receivedMessage) error {
	err := w.check(r)
	if w.config.Key != nil && isTooOld(err) {
		return nil
	}
	return err
}

// appendKey adds the message's customer key, if it has one, to the attributes of a log line.
func (r *receivedMessage) appendKey(attributes []any) []any {
	if r.hasKey {
		return append(attributes, "key", r.key)
	}
	return attributes
}

// checkReadable returns a permanent error if the session has removed headers that amqp091-go cannot
// parse. The message is then incomplete, so the handler must not get it.
//
// The message goes to the failed queue without those headers. Left with the broker, it would block
// a consumer with Prefetch 1, and be deleted at the delivery limit. It cannot be stored whole
// either, because the broker refuses an oversized frame from us, and a program without our header
// filter could not read the failed queue.
func (w *worker) checkReadable(headers amqp.Table) error {
	what, cut := session.DroppedHeaders(headers)
	if !cut {
		return nil
	}
	err := fmt.Errorf("%s%s; %w: it goes to the failed queue unhandled: repair its publisher, then send it again or run `%s`",
		wire.DroppedHeadersReason, what, ErrInvalidMessage, w.failedCommand("replay --incomplete"))
	return Permanent(err)
}

func (r *receivedMessage) checkAge() error {
	now := time.Now()
	if due := r.delivery.NotBefore; due.UnixMilli() > now.UnixMilli() {
		now = due // a retry that was due at the limit is too old, even if this machine's clock is behind
	}
	if limit := r.limits.Passed(now); limit != "" {
		return r.failAsTooOld(fmt.Errorf("%w: %s", ErrTooOld, limit), r.past.deferred)
	}
	return nil
}

// failAsTooOld returns an ErrTooOld as a permanent error, which also says what kept the message.
func (r *receivedMessage) failAsTooOld(err error, deferred bool) error {
	if r.key != "" && deferred {
		err = fmt.Errorf("%w%s", err, phrase.WaitedForKey(r.key))
	}
	if failure := r.delivery.Failure; failure != nil {
		err = fmt.Errorf("%w; the last error: %s", err, failure.Reason)
	}
	return &permanentError{err: err, tooOld: true}
}

// isTooOld reports whether err is a result of failAsTooOld.
func isTooOld(err error) bool {
	permanent, ok := err.(*permanentError) //nolint:errorlint // it is never wrapped, and the methods of a handler's error can panic
	return ok && permanent.tooOld
}
