package consume

import (
	"context"
	"errors"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/gate"
)

// This file keeps messages from waiting long at the gate, where the broker's consumer_timeout runs
// for them. AMQP cannot pause a subscription or lower its prefetch. The consumer therefore replaces
// a subscription that brings more messages than the gate lets through, and has none between rare
// turns. Without a rate and a hold, the first subscription stays.

const (
	// supply is the time for which a new subscription prefetches under a rate.
	supply = time.Second
	// longestSupply is how long prefetched messages may need to start. Otherwise their subscription
	// is replaced.
	longestSupply = 3 * time.Second
	// lead is how long before a turn the consumer subscribes.
	lead = 500 * time.Millisecond
	// longestWait limits how long the messages of one prefetch wait at the gate. A message can be part
	// of two, and RabbitMQ supports no consumer_timeout below a minute.
	longestWait = 20 * time.Second
	// closingTime is how long the channel of an ended subscription may take to close.
	closingTime = 10 * time.Second
	// pollTime is how often the consumer looks whether handlers have finished.
	pollTime = 10 * time.Millisecond
	// parallelCopies limits how many messages are put back at the same time.
	parallelCopies = 64
)

// errUnsuited ends take when a subscription no longer suits the gate.
var errUnsuited = errors.New("the subscription does not suit the gate")

// SetLongestWait sets how long a message may wait at the gate. Tests call it before Consume.
func (c *Subscriber) SetLongestWait(d time.Duration) { c.longestWait = d }

// size fits a new subscription to the gate.
func (c *Subscriber) size(s *subscription) {
	config, state := &c.config, c.config.Gate.State()
	s.prefetch, s.patience, s.longestSupply = config.Prefetch, c.longestWait, longestSupply
	if s.timeout > 0 {
		s.patience = min(s.patience, s.timeout/3)
	}
	if state.Pace > 0 {
		turns := func(in time.Duration) int { return int(min(max(in/state.Pace, 1), time.Duration(config.Prefetch))) }
		s.prefetch = turns(supply)
		if c.slow || s.singleActive { // it also needs messages for the running handlers
			s.prefetch = max(s.prefetch, min(s.prefetch+config.Concurrency, turns(s.patience/2)))
			s.longestSupply = max(longestSupply, s.patience*3/4)
		}
	}
	switch {
	case s.kept:
		s.prefetch = max(s.prefetch, config.Concurrency)
	case state.Tripped || state.Pace > longestSupply:
		s.prefetch, s.oneMessage = 1, true
		s.held.hold() // or the broker would send a second message
	}
}

// suits reports whether the subscription's messages get their turns soon.
func (s *subscription) suits(state gate.State) bool {
	switch {
	case s.oneMessage:
		return state.Wait <= s.patience || state.Wait == gate.Unknown
	case s.leaving:
		return !state.Tripped && state.Wait <= s.patience
	}
	return !state.Tripped && state.Pace <= s.longestSupply/time.Duration(s.prefetch)
}

// stays reports whether the subscription must be kept even if it does not suit the gate. The broker
// could delete a temporary queue, or hand a queue to the next single active consumer, which would
// call the dependency again.
func (s *subscription) stays(state gate.State) bool {
	return !s.leaving && (s.kept || s.singleActive && state.Tripped && !s.oneMessage)
}

// follow handles messages until running ends or a subscription fails, and replaces the subscription
// as the gate requires. It takes and returns the current subscription, which can be nil.
func (c *Subscriber) follow(ctx, running context.Context, st *stint, s *subscription) (_ *subscription, err error) {
	for err == nil && running.Err() == nil {
		if s == nil {
			s, err = c.resubscribe(ctx, running, st)
			continue
		}
		switch err = c.take(running, s); {
		case !errors.Is(err, errUnsuited):
		case s.stays(c.config.Gate.State()):
			c.putBack(s) // the broker sends them or others again
			err = nil
		default:
			s, err = c.replace(ctx, running, s)
		}
	}
	return s, err
}

// resubscribe returns a subscription when a handler can start soon, or nil if running ends first. If
// the connection has no channel left, it waits for those of its earlier subscriptions. An error would
// make the consumer leave the connection, and end their handlers.
func (c *Subscriber) resubscribe(ctx, running context.Context, st *stint) (*subscription, error) {
	for busy := time.Now(); ; _ = await.Sleep(running, quietTime) {
		if err := c.awaitTurn(running, st); err != nil || running.Err() != nil {
			return nil, err
		}
		s, err := c.subscribe(ctx, st)
		if c.working.Load() > 0 {
			busy = time.Now()
		}
		if !errors.Is(err, amqp.ErrChannelMax) || time.Since(busy) > closingTime {
			return s, err
		}
	}
}

// awaitTurn waits without a subscription until a handler can start soon, or ctx ends.
func (c *Subscriber) awaitTurn(ctx context.Context, st *stint) error {
	existing, stop := c.whileExisting(ctx, st.on)
	defer stop()
	for existing.Err() == nil {
		state := c.config.Gate.State()
		wait := state.Wait - lead
		switch {
		case wait > 0:
		case len(c.slots) == cap(c.slots) || c.working.Load() >= int64(c.config.Prefetch):
			wait = quietTime
		case c.pause.hasBegun(ctx, st.on): // `ladder pause` may have seen no consumer, and returned
			wait = c.pause.interval
		default:
			return nil
		}
		select {
		case <-time.After(wait):
		case <-state.Changed:
		case <-existing.Done():
		case <-st.on.Done():
			return st.on.Err()
		}
	}
	if ctx.Err() == nil {
		return c.deleted()
	}
	return nil
}

// turn returns a turn for a message that has arrived, or the zero Turn if ctx ends first.
func (c *Subscriber) turn(ctx context.Context, s *subscription) (gate.Permit, error) {
	for {
		turn, state := c.config.Gate.Take()
		switch {
		case turn.Granted():
			s.started++
			if s.started%s.prefetch == 0 {
				s.waited = 0 // the messages that have waited so far have all started
			}
			return turn, nil
		case s.waited >= s.patience || !s.suits(state) && !s.stays(state):
			return turn, errUnsuited
		}
		began := time.Now()
		select {
		case <-time.After(min(state.Wait, s.patience-s.waited)):
		case <-state.Changed:
		case <-s.during.Channel.Done():
			return turn, s.reason
		case <-ctx.Done():
			return turn, nil
		}
		s.waited += time.Since(began)
	}
}

// exhausted reports whether the broker sends no more messages, although another handler could
// start. Handlers that take longer than the supply lasts would otherwise keep the rate down. A single
// active consumer gains nothing from a second subscription.
func (c *Subscriber) exhausted(ctx context.Context, s *subscription) bool {
	if s.oneMessage {
		return s.started > 0
	}
	for s.prefetch < c.config.Concurrency && !s.singleActive && !s.leaving && s.full() {
		if c.config.Gate.State().Wait == 0 {
			c.slow = true
			return true
		}
		if await.Sleep(ctx, pollTime) != nil {
			break
		}
	}
	return false
}

// full reports whether all messages that the prefetch allows are in running handlers.
func (s *subscription) full() bool { return s.handlers.Load() >= int64(s.prefetch) }

// replace starts the messages of a subscription that get a turn soon, and ends it in the background.
// It returns nil then. After an error, or if running ends first, it returns the subscription.
func (c *Subscriber) replace(ctx, running context.Context, s *subscription) (*subscription, error) {
	s.held.hold()
	if state := c.config.Gate.State(); state.Pace > 0 && !state.Tripped && !s.oneMessage && !s.full() {
		patient, cancel := context.WithTimeout(running, s.patience)
		defer cancel()
		err := c.takeLast(patient, s)
		if errors.Is(err, errUnsuited) {
			err = nil
		}
		if err != nil || running.Err() != nil {
			s.releaseAcks()
			return s, err
		}
	}
	c.dismiss(ctx, s, false)
	return nil, nil //nolint:nilnil // see above
}

// dismiss ends a subscription in the background. Its acknowledgements must be held. If inOrder is
// true, its messages are requeued even where that counts a delivery.
func (c *Subscriber) dismiss(ctx context.Context, s *subscription, inOrder bool) {
	started := c.started.Load()
	c.retiring.Go(func() {
		defer s.endAfter(ctx, c.config.ShutdownTimeout)()
		c.awaitHandlers(ctx, s, started)
		// If a call fails, the broker requeues the messages.
		if inOrder || ctx.Err() != nil {
			_ = s.stop(s.during.Sending) //nolint:contextcheck // it outlasts ctx, as the handlers do
		} else {
			_ = c.quit(s.during.Sending, s) //nolint:contextcheck // the same
		}
		c.retire(ctx, s)
	})
}

// takeLast is take for a subscription that gets no further messages, because it is cancelled or its
// acknowledgements are held. It returns nil when it has none left.
func (c *Subscriber) takeLast(ctx context.Context, s *subscription) error {
	s.leaving = true
	defer func() { s.leaving = false }()
	return c.take(ctx, s)
}

// awaitHandlers waits until a subscription whose acknowledgements are held can be cancelled. One that
// takes turns waits for its handlers. That ends early if more than started handlers have started,
// because another subscription gets no messages from a queue with a single active consumer.
func (c *Subscriber) awaitHandlers(ctx context.Context, s *subscription, started int64) {
	if !s.oneMessage && !s.full() {
		_ = await.Sleep(ctx, quietTime) // for deliveries on their way; see finishArrived
	}
	flushed := time.Now()
	for s.takesTurns && s.handlers.Load() > 0 && c.started.Load() == started && s.during.Sending.Err() == nil {
		time.Sleep(pollTime)
		if time.Since(flushed) > c.pause.longestHold || ctx.Err() != nil {
			flushed = time.Now()
			s.flushAcks()
		}
	}
}

// quit cancels a subscription, and puts back the messages that no handler has started on.
func (c *Subscriber) quit(ctx context.Context, s *subscription) error {
	if err := await.Call(ctx, s.cancel); err != nil {
		return err
	}
	s.releaseAcks()
	c.putBack(s)
	return await.Call(ctx, s.requeue) // those that a shutdown has kept from being copied
}

// putBack returns the messages that have arrived to their queue, without counting a delivery. Where
// a requeue could count, they go to the end of the queue as copies. If a shutdown begins meanwhile,
// the others stay in the subscription, because it may still be consuming and would get them again.
func (c *Subscriber) putBack(s *subscription) {
	s.waited = 0
	copying := make(chan struct{}, parallelCopies)
	mayCopy := func() bool {
		select {
		case copying <- struct{}{}:
		case <-s.during.Running.Done():
		}
		return s.during.Running.Err() == nil
	}
	messages := s.arrived()
	for i, raw := range messages {
		switch {
		case s.during.Channel.Err() != nil:
			return // the broker has requeued them
		case s.requeueIsFree:
			_ = raw.Nack(false, true)
		case !mayCopy():
			s.uncopied = messages[i:]
			return
		default:
			c.working.Add(1)
			s.unsettled.Go(func() {
				defer func() { <-copying; c.working.Add(-1) }()
				c.handle(s.during, raw, gate.Permit{}, func() {})
			})
		}
	}
}
