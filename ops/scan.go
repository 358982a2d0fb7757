package ops

import (
	"context"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/ops/internal/reader"
)

// A Scan says how much of a queue [Operator.ScanFailed] or [Operator.ScanParked] has seen.
type Scan struct {
	// Read is the number of messages that were read.
	Read int
	// Unread is the number of further messages that the queue had at the beginning.
	Unread int
	// Shared is true if another reader may have had messages, which both numbers can then lack.
	Shared bool
}

// scan calls f with the messages of a queue, and leaves them there.
func (o *Operator) scan(ctx context.Context, queue string, f func(amqp.Delivery) (more bool)) (result Scan, err error) {
	err = o.readQueue(ctx, queue, &result.Shared, func(r *reader.Reader) error {
		r.Looking = true
		defer func() { result.Unread = r.Length - result.Read }()
		for more := true; more; {
			raw, ok, err := r.Next(ctx)
			if err != nil || !ok {
				return err
			}
			r.Keep(raw)
			result.Read++
			raw.Acknowledger = nil
			// The prefetch suits the messages so far, but the next ones can be far larger.
			lift := r.Session.Throttle(reader.BatchBytes / 2)
			more = f(raw)
			lift()
		}
		return nil
	})
	return result, err
}

// list reads a queue, up to most messages, and leaves them there.
func list[T any](ctx context.Context, o *Operator, queue string, most int, parse func(amqp.Delivery) T) ([]T, error) {
	var all []T
	size := 0
	seen, err := o.First(max(most, 1)).Until(func() bool { return len(all) >= most || size >= listedBytes }).scan(ctx, queue, func(raw amqp.Delivery) bool {
		all, size = append(all, parse(raw)), size+len(raw.Body)
		return true
	})
	if err == nil && o.cut != nil && seen.Unread > 0 {
		o.cut(seen.Unread)
	}
	return all, err
}

// OnCut returns an operator that calls f when [Operator.ListParked] or [Operator.ListFailed] stops
// before the end of the queue. f gets the number of messages that were not read.
func (o *Operator) OnCut(f func(unlisted int)) *Operator {
	other := *o
	other.cut = f
	return &other
}

// listedBytes is the total size of bodies at which a list ends. The whole list is in memory.
const listedBytes = 64 << 20
