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

// Suspects are messages that came back several times because their consumer's connection ended. One
// of them may kill the process. RabbitMQ counts each end for all messages that the consumer had, so
// with a delivery limit, good messages would follow the deadly one into the failed queue. The
// consumer therefore handles suspects one after another, those with the lowest count first. The
// good ones are acknowledged before they reach the limit, and the deadly one reaches it alone.
type poisonCandidates struct {
	minDeliveryCount int64 // the x-delivery-count that makes a message a suspect: half of the queue's limit
	waiting          []amqp.Delivery
	// ready is closed when the next suspect can be handled. It is nil while there is none.
	ready <-chan struct{}
}

const (
	// ackGracePeriod is how long an acknowledgement gets to reach the queue before the next suspect
	// starts.
	ackGracePeriod = 50 * time.Millisecond
	// candidateTimeout is how long a suspect keeps the next one waiting. With slower handlers, several run
	// at a time.
	candidateTimeout = 10 * time.Second
)

func deliveryCount(raw amqp.Delivery) int64 {
	count, _ := table.Integer(raw.Headers["x-delivery-count"])
	return count
}

// add keeps a message and returns true if it is a suspect. The first one waits a second, so that
// the others can arrive.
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

// take returns the next suspect, if there is one. Call settled when it has been settled.
func (s *poisonCandidates) take() (raw amqp.Delivery, settled func(), ok bool) {
	if len(s.waiting) == 0 {
		s.ready = nil
		return raw, nil, false
	}
	least := deliveryCount(slices.MinFunc(s.waiting, func(a, b amqp.Delivery) int { return cmp.Compare(deliveryCount(a), deliveryCount(b)) }))
	var candidates []int
	for i := range s.waiting {
		if deliveryCount(s.waiting[i]) == least {
			candidates = append(candidates, i)
		}
	}
	// When the process dies, only the suspects before the deadly one are done. Begin with the last,
	// next time with the first, and then anywhere, in case several are deadly.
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
