package ladder

import (
	"fmt"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/table"
)

// parseAge sets d.FirstDue and d.Expires. raw is the same message with all its headers, including
// the untrusted ones that d lacks.
func (l *Ladder) parseAge(d *Delivery, raw *amqp.Delivery) {
	d.FirstDue = d.NotBefore
	if d.FirstDue.IsZero() && d.Timestamp.Unix() > 0 {
		d.FirstDue = table.Timestamp(d.Timestamp)
	}
	// Retries that older versions of this library have sent lack HeaderFirstDue.
	if f := d.Failure; f != nil && !f.First.IsZero() && f.First.Before(d.FirstDue) {
		d.FirstDue = f.First
	}
	if first := timeHeader(raw.Headers, HeaderFirstDue); !first.IsZero() {
		// Forwarded messages and replayed parked ones have the header too, but are not trusted like
		// retries. For them, accept the header only if it makes the message younger.
		if _, trusted := d.Headers[HeaderFirstDue]; trusted || !d.FirstDue.IsZero() && first.After(d.FirstDue) {
			d.FirstDue = first
		}
	}
	// RabbitMQ removes the expiration of a message that it dead-letters.
	if _, expires := d.Headers[HeaderExpires]; expires && len(l.deathsOutsideLadders(raw.Headers)) == 0 {
		d.Expires = timeHeader(d.Headers, HeaderExpires)
	}
}

// timeHeader parses a header with Unix milliseconds. It returns the zero time if there is none.
func timeHeader(headers amqp.Table, key string) time.Time {
	if ms, ok := table.Integer(headers[key]); ok {
		return time.UnixMilli(ms)
	}
	return time.Time{}
}

// completeAge defaults FirstDue to now, and computes Expires from the message's Expiration.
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
	// As long as a message has its Expiration property, RabbitMQ enforces it.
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
