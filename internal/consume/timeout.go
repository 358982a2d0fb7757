package consume

import (
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"strings"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// When a message exceeds the broker's consumer_timeout, the broker takes all messages back, so the
// consumer can no longer replace that message by a retry. If its handler is always too slow, the
// message would be repeated forever. The consumer therefore remembers the message, and fails its
// attempt when the message comes back.

const (
	// minConsumerTimeout is the lowest consumer_timeout that RabbitMQ supports.
	minConsumerTimeout = time.Minute
	// After overrunMemory, a message is assumed to have been finished by another replica.
	overrunMemory = 24 * time.Hour
)

// startConsumerTimeout starts a timer that closes the subscription after the queue's
// x-consumer-timeout. RabbitMQ enforces the timeout itself since 3.12.0, so the timer waits an
// extra second to let the broker act first.
func (s *subscription) startConsumerTimeout() (stop func() bool) {
	if s.consumerTimeout <= 0 {
		return func() bool { return true }
	}
	return time.AfterFunc(s.consumerTimeout+time.Second, func() {
		select {
		case s.timedOut <- struct{}{}:
		default:
		}
	}).Stop
}

// isConsumerTimeout reports whether the broker has closed a channel because of consumer_timeout.
func isConsumerTimeout(err error) bool {
	closed, ok := errors.AsType[*amqp.Error](err)
	return ok && closed.Code == amqp.PreconditionFailed && strings.Contains(closed.Reason, "delivery acknowledgement")
}

// A handlerSet has the running handlers of a subscription.
type handlerSet struct {
	mu    sync.Mutex
	began map[*job]time.Time
}

func (h *handlerSet) add(j *job, began time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.began == nil {
		h.began = map[*job]time.Time{}
	}
	h.began[j] = began
}

func (h *handlerSet) remove(j *job) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.began, j)
}

func (h *handlerSet) len() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.began)
}

func (h *handlerSet) all() map[*job]time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	return maps.Clone(h.began)
}

// recordOverruns is called when a subscription has timed out. The oldest unsettled message shows
// how long the timeout is. Only handlers that have run for nearly all that time are to blame, and
// not those whose messages have spent the time waiting, or have come later.
func (s *subscription) recordOverruns(overruns *overruns) {
	running := s.handlers.all()
	oldestTag := s.acks.firstUnsettled()
	var timeout time.Duration
	for j := range running {
		if j.raw.DeliveryTag == oldestTag {
			timeout = time.Since(j.receivedAt)
		}
	}
	lowest := minConsumerTimeout
	if s.consumerTimeout > 0 {
		lowest = min(lowest, s.consumerTimeout)
	}
	if timeout < lowest*9/10 {
		return
	}
	for j, began := range running {
		if took := time.Since(began); took >= timeout*9/10 {
			overruns.add(&j.raw, took)
		}
	}
}

// overruns remembers the messages whose handlers have exceeded consumer_timeout.
type overruns struct {
	mu       sync.Mutex
	messages map[fingerprint]overrun
}

type overrun struct {
	took time.Duration
	at   time.Time
}

// A fingerprint recognizes a message at its next delivery. Messages can share an ID, or lack one.
type fingerprint struct {
	id, routingKey string
	body           uint64
}

var fingerprintSeed = maphash.MakeSeed()

func fingerprintOf(raw *amqp.Delivery) fingerprint {
	return fingerprint{id: raw.MessageId, routingKey: raw.RoutingKey, body: maphash.Bytes(fingerprintSeed, raw.Body)}
}

func (o *overruns) add(raw *amqp.Delivery, took time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.messages == nil {
		o.messages = map[fingerprint]overrun{}
	}
	maps.DeleteFunc(o.messages, func(_ fingerprint, old overrun) bool { return time.Since(old.at) > overrunMemory })
	o.messages[fingerprintOf(raw)] = overrun{took: took, at: time.Now()}
}

// take returns the error of a message's last call if that has exceeded the timeout, and forgets it.
func (o *overruns) take(raw *amqp.Delivery) error {
	if !raw.Redelivered {
		return nil
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.messages) == 0 {
		return nil
	}
	key := fingerprintOf(raw)
	found, ok := o.messages[key]
	if !ok {
		return nil
	}
	delete(o.messages, key)
	return fmt.Errorf("the handler was still running after %v, when RabbitMQ's consumer_timeout took the message back", found.took.Round(time.Second))
}
