package ladder

import (
	"fmt"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/table"
)

// This file finds out how old a message is, keeps that through its retries, and enforces
// ConsumerConfig.MaxAge.

// parseAge sets FirstDue and Expires from the other fields and the headers. raw is the message
// before the headers of consumers were checked.
func (l *Ladder) parseAge(d *Delivery, raw *amqp.Delivery) {
	d.FirstDue = d.NotBefore
	if d.FirstDue.IsZero() && d.Timestamp.Unix() > 0 {
		d.FirstDue = table.Timestamp(d.Timestamp)
	}
	// The retries of earlier versions lack the header.
	if f := d.Failure; f != nil && !f.First.IsZero() && f.First.Before(d.FirstDue) {
		d.FirstDue = f.First
	}
	if first := timeHeader(raw.Headers, HeaderFirstDue); !first.IsZero() {
		// A forwarded message, or a parked one after its replay, is not a retry. Its header is
		// trusted if it makes the message younger.
		if _, trusted := d.Headers[HeaderFirstDue]; trusted || !d.FirstDue.IsZero() && first.After(d.FirstDue) {
			d.FirstDue = first
		}
	}
	// RabbitMQ removes the expiration of a message that it dead-letters.
	if _, expires := d.Headers[HeaderExpires]; expires && len(l.deathsOutsideLadders(raw.Headers)) == 0 {
		d.Expires = timeHeader(d.Headers, HeaderExpires)
	}
}

// timeHeader returns the instant in a header, or the zero time.
func timeHeader(headers amqp.Table, key string) time.Time {
	if ms, ok := table.Integer(headers[key]); ok {
		return time.UnixMilli(ms)
	}
	return time.Time{}
}

// completeAge fills in what only the consumer that receives a message can know.
func completeAge(d *Delivery) {
	// A Timestamp in the future is in an unknown unit, or comes from a wrong clock.
	if d.FirstDue.IsZero() || d.NotBefore.IsZero() && time.Until(d.FirstDue) > 0 {
		d.FirstDue = time.UnixMilli(time.Now().UnixMilli())
	}
	if d.Expiration != "" {
		const bits = 40 // RabbitMQ allows ten years
		if ms, err := strconv.ParseUint(d.Expiration, 10, bits); err == nil {
			d.Expires = d.FirstDue.Add(time.Duration(ms) * time.Millisecond)
		}
	}
}

// addAge adds the headers that keep a message's age.
func addAge(d *Delivery, headers amqp.Table) {
	headers[HeaderFirstDue] = d.FirstDue.UnixMilli()
	if !d.Expires.IsZero() {
		headers[HeaderExpires] = d.Expires.UnixMilli()
	}
}

// ageDeadline returns when a message becomes too old, or the zero time for never.
func (w *worker) ageDeadline(d *Delivery) time.Time {
	if w.config.MaxAge == 0 {
		return time.Time{}
	}
	deadline := d.FirstDue.Add(w.config.MaxAge)
	if !d.Expires.IsZero() && d.Expires.Before(deadline) {
		return d.Expires
	}
	return deadline
}

// checkAge returns a permanent error if a message is too old for its handler.
func (w *worker) checkAge(d *Delivery) error {
	if w.config.MaxAge == 0 {
		return nil
	}
	// A retry that was due at the deadline is too old, even if this machine's clock is behind.
	now := max(time.Now().UnixMilli(), d.NotBefore.UnixMilli())
	var err error
	switch {
	case now >= d.FirstDue.Add(w.config.MaxAge).UnixMilli():
		err = fmt.Errorf("%w: it was first due at %s, and MaxAge is %v", ErrTooOld, d.FirstDue.UTC().Format(time.RFC3339), w.config.MaxAge)
	// RabbitMQ knows better whether a message that still has its Expiration has expired.
	case d.Expiration == "" && !d.Expires.IsZero() && now >= d.Expires.UnixMilli():
		err = fmt.Errorf("%w: its publisher's Expiration ended at %s", ErrTooOld, d.Expires.UTC().Format(time.RFC3339))
	default:
		return nil
	}
	if d.Failure != nil {
		err = fmt.Errorf("%w; the last error: %s", err, d.Failure.Reason)
	}
	return Permanent(err)
}
