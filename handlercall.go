package ladder

import "sync"

// A handler's Ack, Nack and Reject do nothing. Code that was written for amqp091-go rarely checks
// their errors, so it can call Nack, return nil, and lose its message. This file logs that.

const (
	logIgnoredRequeue = "ladder: handler called Nack or Reject to requeue a message, but returned nil, so the message is " +
		"acknowledged and will not come back; return an error to have it retried"
	logIgnoredReject = "ladder: handler called Nack or Reject, but returned nil, so the message is acknowledged and not " +
		"dead-lettered; return ladder.Permanent(err) to keep it in the failed queue, or remove the call to drop it"
)

// A handlerCall is one call of a handler. Its methods can be called from any goroutine, also after
// the handler has returned.
type handlerCall struct {
	worker       *worker
	delivery     Delivery // belongs to the handler
	acknowledger handlerAcknowledger
	// These are copies, because the handler may change its Delivery.
	destination, messageID string

	mu          sync.Mutex // guards requested and returnedNil
	requested   settlement
	returnedNil bool
}

func newHandlerCall(w *worker, d Delivery) *handlerCall {
	c := &handlerCall{
		worker:      w,
		delivery:    d,
		destination: d.Destination,
		messageID:   d.MessageId,
	}
	c.acknowledger.request = c.request
	c.delivery.Acknowledger = &c.acknowledger
	return c
}

// A settlement is what a handler has asked for with Ack, Nack or Reject.
type settlement uint8

const (
	noSettlement settlement = iota
	settleAck
	settleReject
	settleRequeue
)

// A handlerAcknowledger is the amqp.Acknowledger of a handler's Delivery. It reaches its call only
// through a function, because printers such as go-spew follow pointers. They would show the broker's
// password, and read the consumer's state while it changes.
type handlerAcknowledger struct {
	request func(settlement) error
}

func (a *handlerAcknowledger) Ack(uint64, bool) error { return a.request(settleAck) }

func (a *handlerAcknowledger) Nack(tag uint64, _, requeue bool) error { return a.Reject(tag, requeue) }

func (a *handlerAcknowledger) Reject(_ uint64, requeue bool) error {
	if requeue {
		return a.request(settleRequeue)
	}
	return a.request(settleReject)
}

// request records a settlement. Only the first one counts, because a Nack is often deferred as a
// fallback for an Ack.
func (c *handlerCall) request(s settlement) error {
	c.mu.Lock()
	isFirst := c.requested == noSettlement
	if isFirst {
		c.requested = s
	}
	returnedNil := c.returnedNil
	c.mu.Unlock()
	if isFirst && returnedNil {
		c.logIfIgnored(s)
	}
	return ErrSettledByRun
}

// succeed records that the handler has returned nil.
func (c *handlerCall) succeed() {
	c.mu.Lock()
	c.returnedNil = true
	requested := c.requested
	c.mu.Unlock()
	c.logIfIgnored(requested)
}

// logIfIgnored logs a settlement that contradicts the message's acknowledgement.
func (c *handlerCall) logIfIgnored(s settlement) {
	switch s {
	case settleRequeue:
		c.worker.logger.Error(logIgnoredRequeue, c.attributes()...)
	case settleReject:
		c.worker.logger.Warn(logIgnoredReject, c.attributes()...)
	case noSettlement, settleAck:
	}
}

// attributes names the message in a line of the log.
func (c *handlerCall) attributes() []any {
	return []any{"queue", c.worker.config.Queue, "destination", c.destination, "message_id", c.messageID}
}
