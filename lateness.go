package ladder

import (
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/internal/wire"
)

// logIfLate logs a first attempt that begins more than LateAfter later than the ladder planned. A
// handled message leaves no other trace. headers are those that the message came with.
func (w *worker) logIfLate(d *Delivery, headers amqp.Table) {
	limit := w.config.LateAfter
	if limit < 0 || d.Attempt != 1 || d.Lateness <= limit || d.Lateness-w.ladder.rounding(d) <= limit {
		return
	}
	attributes := []any{
		"queue", d.Queue, "destination", d.Destination, "message_id", wire.PublishedID(&d.Delivery),
		"due", d.NotBefore.UTC(), "late", d.Lateness.Round(time.Millisecond).String(), "redelivered", d.Redelivered,
	}
	if left, ok := wire.LastHop(headers); ok {
		// The broker's clock can differ from ours and from the publisher's.
		waited := min(max(d.NotBefore.Add(d.Lateness).Sub(left), 0), d.Lateness)
		attributes = append(attributes, "in_queue", waited.Truncate(time.Second).String())
	}
	w.logger.Warn("ladder: message is late", append(attributes, suggest.Key, w.ladder.inspectCommand())...)
}

// rounding returns the most that the unit and slack can have added to a message's delay.
func (l *Ladder) rounding(d *Delivery) time.Duration {
	unit := l.config.Unit
	units, _, err := l.ParseKey(d.RoutingKey)
	if err != nil {
		return unit
	}
	planned := time.Duration(units) * unit
	rounding := unit + l.slack(planned)
	if !d.Timestamp.IsZero() { // it reveals WithSlack, and has whole seconds
		rounding = max(rounding, d.Timestamp.Add(time.Second).Add(planned).Sub(d.NotBefore))
	}
	// If the shortest hop had not been necessary, the publisher would have dropped it.
	return min(rounding, time.Duration(units&-units)*unit)
}
