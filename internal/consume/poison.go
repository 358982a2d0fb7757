package consume

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/table"
)

// poisonCandidates holds messages that were redelivered many times. One of them may be a poison
// message, which crashes the process. Each crash raises the delivery count of all prefetched
// messages, so good messages would reach the delivery limit together with the poison message.
//
// The consumer therefore handles the candidates one at a time, lowest count first. The good
// messages are then acked in time, and only the poison message reaches the limit.
type poisonCandidates struct {
	minDeliveryCount int64 // a message is a candidate from this count on: half the queue's delivery limit
	waiting          []amqp.Delivery
	// ready is closed when the next candidate may start. It is nil while there is no candidate.
	ready <-chan struct{}
}

const (
	// ackGracePeriod delays the next candidate, so that the previous ack can reach the queue.
	ackGracePeriod = 50 * time.Millisecond
	// After candidateTimeout, the next candidate starts even if the previous one is unfinished.
	candidateTimeout = 10 * time.Second
)

func deliveryCount(raw amqp.Delivery) int64 {
	count, _ := table.Integer(raw.Headers["x-delivery-count"])
	return count
}

// add reports whether a message is a candidate, and stores it if so. The first candidate waits for
// one second, so that the other candidates can arrive.
func (s *poisonCandidates) add(raw amqp.Delivery) bool {
	if deliveryCount(raw) < s.minDeliveryCount {
		return false
	}
	s.waiting = append(s.waiting, raw)
	if s.ready == nil {
		arrived := make(chan struct{})
		time.AfterFunc(time.Second, func() { close(arrived) })
		s.ready = arrived
	}
	return true
}

// take removes and returns the next candidate, if any. Call settled() after acking or nacking it.
func (s *poisonCandidates) take() (raw amqp.Delivery, settled func(), ok bool) {
	if len(s.waiting) == 0 {
		s.ready = nil
		return raw, nil, false
	}
	byDeliveryCount := func(a, b amqp.Delivery) int { return cmp.Compare(deliveryCount(a), deliveryCount(b)) }
	least := deliveryCount(slices.MinFunc(s.waiting, byDeliveryCount))
	var candidates []int
	for i := range s.waiting {
		if deliveryCount(s.waiting[i]) == least {
			candidates = append(candidates, i)
		}
	}
	// Only candidates that run before the poison message get acked, so the order changes with each
	// crash: backwards, then forwards, then random, in case there are several poison messages.
	var i int
	switch least - s.minDeliveryCount {
	case 0:
		i = candidates[len(candidates)-1]
	case 1:
		i = candidates[0]
	default:
		i = candidates[rand.IntN(len(candidates))]
	}
	raw = s.waiting[i]
	s.waiting = slices.Delete(s.waiting, i, i+1)
	acknowledged := make(chan struct{})
	s.ready = acknowledged
	end := sync.OnceFunc(func() { close(acknowledged) })
	time.AfterFunc(candidateTimeout, end)
	return raw, func() { time.AfterFunc(ackGracePeriod, end) }, true
}
