package ops

import (
	"cmp"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/text/jsontime"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// A Delayed is a message that waits in a level, or that an operator has stopped.
type Delayed struct {
	// MessageID is the message's identifier. The publisher sets one if the program does not.
	MessageID string `json:"message_id"`
	// Destination is the destination that the message was published for, as its handler sees it.
	Destination string `json:"destination"`
	// ToExchange is your exchange, if the message is delayed to one. Destination is then the
	// message's routing key.
	ToExchange string `json:"to_exchange,omitempty"`
	// Queue is the consumer's queue that a retry or a deferred message returns to. It is empty for
	// other messages.
	Queue string `json:"queue,omitempty"`
	// Attempt is the number of the coming attempt, starting at 1.
	Attempt int `json:"attempt"`
	// Sent is the message's Timestamp, which has whole seconds. Unless the program has set another
	// value, that is when the message was first published. It is zero if there is none.
	Sent time.Time `json:"sent,omitzero"`
	// NotBefore is when the message is due, or zero if that is unknown.
	NotBefore time.Time `json:"not_before,omitzero"`
	// Expires is the message's deadline or the end of its Expiration, and TimerKey is the key of the
	// timer that has sent it. Both can be zero; see [ladder.Delivery].
	Expires  time.Time `json:"expires,omitzero"`
	TimerKey string    `json:"timer_key,omitempty"`
	// Message is a copy of the whole message.
	Message amqp.Publishing `json:"-"`
	// Size is the length of the body in bytes.
	Size int `json:"size"`

	guard *numberGuard // set by a drop or a stop
}

// newDelayed describes a message. address is the destination in the ladder's routing key.
func (o *Operator) newDelayed(routes *snapshot.Resolver, address string, d *ladder.Delivery) Delayed {
	m := Delayed{
		MessageID:   d.MessageId,
		Destination: d.Destination,
		Attempt:     d.Attempt,
		NotBefore:   jsontime.OrZero(d.NotBefore),
		Expires:     jsontime.OrZero(d.Expires),
		TimerKey:    d.TimerKey,
		Sent:        jsontime.OrZero(table.Timestamp(d.Timestamp)),
		Message:     wire.PublishingOf(new(wire.Copy(&d.Delivery, nil))),
		Size:        len(d.Body),
	}
	if exchange, ok := entry.ParseExchangeAddress(address); ok {
		m.ToExchange = exchange
	} else if entry.IsRetry(address) {
		m.Queue = o.queueOfRetry(routes, address, d)
	}
	return m
}

// queueOfRetry returns the queue that a retry destination leads to. If the destination has only a
// hash, and neither the message nor a binding names the queue, the result is the destination.
func (o *Operator) queueOfRetry(routes *snapshot.Resolver, address string, d *ladder.Delivery) string {
	destination := snapshot.ReplaceEntryAddress(o.client.Ladder, address, d)
	if queue, ok := strings.CutPrefix(destination, entry.RetryPrefix); ok {
		return queue
	}
	if d.Failure != nil && o.client.Ladder.RetryDestination(d.Failure.Queue) == destination {
		return d.Failure.Queue
	}
	if queues, _ := routes.Queues(address); len(queues) == 1 {
		return queues[0]
	}
	return destination
}

// newStoppedNote returns a journal note about a stopped message. If the journal lists the message
// among the retries while it waits, due is the time that identifies the wait. Otherwise due is 0.
func (o *Operator) newStoppedNote(m *Delayed) (n journal.Note, due int64) {
	n = journal.Note{
		Time:        time.Now().UnixMilli(),
		Queue:       cmp.Or(m.Queue, o.client.Ladder.StoppedQueue()),
		Destination: m.Destination,
		ID:          m.MessageID,
		TimerKey:    m.TimerKey,
	}
	if key, ok := m.Message.Headers[ladder.HeaderFailureKey].(string); ok {
		n.SetKey(key)
	}
	if m.Queue != "" && m.Message.Headers[wire.HeaderDeferred] == nil {
		due = journal.ValidTimeOrZero(m.NotBefore.UnixMilli())
	}
	return n, due
}
