package reader

import (
	"cmp"
	"context"
	"slices"

	amqp "github.com/rabbitmq/amqp091-go"
)

// Keep leaves a message in the queue. The message stays unacknowledged until Requeue, so that the
// reader does not get it again.
func (r *Reader) Keep(raw amqp.Delivery) {
	r.unacked = append(r.unacked, unackedMessage{raw.DeliveryTag, raw.ConsumerTag})
	delete(r.unsettled, raw.DeliveryTag)
	if p := r.prefetcher; p != nil && p.tag == raw.ConsumerTag {
		p.kept++
	}
}

type unackedMessage struct {
	tag      uint64
	consumer string
}

// A quorum queue reorders the messages of a nack with the "multiple" flag if they belong to several
// consumers or, on RabbitMQ 3.10, if there are more than maxOrderedNack messages.
const maxOrderedNack = 32

// needsOneNack reports whether n messages must be requeued together. A classic queue puts each
// message back in its place, and for each nack walks past all that are back already.
func (r *Reader) needsOneNack(n int) bool { return n > maxCheapRequeue && r.IsClassic() }

// maxCheapRequeue is the most messages for which that walk is too short to matter.
const maxCheapRequeue = 100

// Requeue requeues the messages that were passed to Keep, or prefetched but not read.
func (r *Reader) Requeue(ctx context.Context) error {
	if err := r.stopPrefetcher(ctx); err != nil {
		return err
	}
	slices.SortFunc(r.unacked, func(a, b unackedMessage) int { return cmp.Compare(a.tag, b.tag) })
	if n := len(r.unacked); r.needsOneNack(n) {
		r.unacked = r.unacked[n-1:] // the flag "multiple" covers the others
	}
	returned := 0
	for i, m := range r.unacked {
		if next := i + 1; next < len(r.unacked) && next-returned < maxOrderedNack && r.unacked[next].consumer == m.consumer {
			continue
		}
		returned = i + 1
		if err := r.Session.Channel.Nack(m.tag, true, true); err != nil {
			return err
		}
	}
	r.unacked = nil
	return nil
}
