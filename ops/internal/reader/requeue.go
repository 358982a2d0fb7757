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
	r.unacked = append(r.unacked, unackedMessage{
		tag:      raw.DeliveryTag,
		consumer: raw.ConsumerTag,
		key:      r.unsettled[raw.DeliveryTag].key,
	})
	delete(r.unsettled, raw.DeliveryTag)
	if p := r.prefetcher; p != nil && p.tag == raw.ConsumerTag {
		p.kept++
	}
}

type unackedMessage struct {
	tag      uint64
	consumer string
	key      arrivalKey // zero if the message was prefetched, but not read
}

func byTag(a, b unackedMessage) int { return cmp.Compare(a.tag, b.tag) }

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
	slices.SortFunc(r.unacked, byTag)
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

// readAgain requeues the messages in r.toReadAgain, so that the reader gets them a second time. If
// they need one nack, the caller must have settled all its messages.
func (r *Reader) readAgain() error {
	wanted := map[uint64]bool{}
	for _, m := range r.toReadAgain {
		wanted[m.tag] = true
	}
	r.toReadAgain = nil
	slices.SortFunc(r.unacked, byTag)
	if r.needsOneNack(len(wanted)) {
		if err := r.requeueFront(wanted); err != nil {
			return err
		}
	}
	var kept []unackedMessage
	for _, m := range r.unacked {
		if !wanted[m.tag] {
			kept = append(kept, m)
		} else if err := r.Session.Channel.Nack(m.tag, false, true); err != nil {
			return err
		}
	}
	r.unacked = kept
	return nil
}

// requeueFront requeues wanted messages with one nack. The nack also covers the kept messages
// before them, which the classifier must recognize when they come back. So it ends before a kept
// message that is identical to a wanted one.
func (r *Reader) requeueFront(wanted map[uint64]bool) error {
	covered := 0
	for i, m := range r.unacked {
		if wanted[m.tag] {
			covered = i + 1
		} else if r.classifier.awaited[m.key] > 0 {
			break
		}
	}
	if covered == 0 {
		return nil
	}
	front := r.unacked[:covered]
	r.unacked = r.unacked[covered:]
	for _, m := range front {
		if !wanted[m.tag] {
			r.classifier.bystanders[m.key] = true
		}
	}
	return r.Session.Channel.Nack(front[covered-1].tag, true, true)
}
