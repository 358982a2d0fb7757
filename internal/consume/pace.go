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
	// longestSupply is the time that a prefetch may last before its subscription is replaced.
	longestSupply = 3 * time.Second
	// lead is how long before a turn the consumer subscribes.
	lead = 500 * time.Millisecond
	// longestWait limits the time of a message at the gate. RabbitMQ supports no consumer_timeout
	// below a minute.
	longestWait = 20 * time.Second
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
	s.prefetch, s.patience = config.Prefetch, c.longestWait
	if s.timeout > 0 {
		s.patience = min(s.patience, s.timeout/3)
	}
	if state.Pace > 0 {
		s.prefetch = int(min(max(supply/state.Pace, 1), time.Duration(config.Prefetch)))
	}
	switch {
	case s.temporary: // it is never replaced
		s.prefetch = max(s.prefetch, config.Concurrency)
	case state.Holding || state.Pace > longestSupply:
		s.prefetch, s.single = 1, true
		s.held.hold() // or the broker would send a second message
	}
}

// suits reports whether the subscription's messages get their turns soon.
func (s *subscription) suits(state gate.State) bool {
	switch {
	case s.stays:
		return true
	case s.single:
		return state.Wait <= s.patience || state.Wait == gate.Unknown
	case s.leaving:
		return !state.Holding && state.Wait <= s.patience
	}
	return !state.Holding && state.Pace <= longestSupply/time.Duration(s.prefetch)
}

// follow handles messages until running ends or a subscription fails, and replaces the subscription
// as the gate requires. It takes and returns the current subscription, which can be nil.
func (c *Subscriber) follow(ctx, running context.Context, st *stint, s *subscription) (*subscription, error) {
	for {
		if s == nil {
			if err := c.awaitTurn(running, st); err != nil || running.Err() != nil {
				return nil, err
			}
			var err error
			if s, err = c.subscribe(ctx, st); err != nil {
				return nil, err
			}
		}
		err := c.take(running, s)
		if !errors.Is(err, errUnsuited) {
			return s, err
		}
		// The broker could delete a temporary queue, or hand a queue to the next single active
		// consumer, which would call the dependency again.
		if s.temporary || s.singleActive && !s.single && c.config.Gate.State().Holding {
			err = c.stay(running, s)
		} else if err = c.replace(ctx, running, s); err == nil && running.Err() == nil {
			s = nil
		}
		if err != nil || running.Err() != nil {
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
		if wait <= 0 {
			if len(c.slots) < cap(c.slots) && c.working.Load() < int64(c.config.Prefetch) {
				return nil
			}
			wait = quietTime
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
func (c *Subscriber) turn(ctx context.Context, s *subscription) (gate.Turn, error) {
	var late <-chan time.Time
	for {
		turn, state := c.config.Gate.Take()
		switch {
		case turn.Granted():
			return turn, nil
		case !s.suits(state):
			return turn, errUnsuited
		case late == nil && !s.stays:
			late = time.After(s.patience)
		}
		select {
		case <-time.After(state.Wait):
		case <-state.Changed:
		case <-late:
			return turn, errUnsuited
		case <-s.during.Channel.Done():
			return turn, s.reason
		case <-ctx.Done():
			return turn, nil
		}
	}
}

// exhausted reports whether the broker sends no more messages, although another handler could
// start. Handlers that take longer than the supply lasts would otherwise keep the rate down.
func (c *Subscriber) exhausted(ctx context.Context, s *subscription) bool {
	if s.single {
		return s.started > 0
	}
	for s.prefetch < c.config.Concurrency && !s.leaving && s.full() {
		if c.config.Gate.State().Wait == 0 {
			return true
		}
		if await.Sleep(ctx, quietTime/10) != nil {
			break
		}
	}
	return false
}

// full reports whether all messages that the prefetch allows are in running handlers.
func (s *subscription) full() bool { return s.handlers.Load() >= int64(s.prefetch) }

// stay goes on with a subscription that does not suit the gate. When the messages have waited too
// long, it puts them back, and the broker sends them or others again.
func (c *Subscriber) stay(ctx context.Context, s *subscription) error {
	s.stays = true
	defer func() { s.stays = false }()
	patient, cancel := context.WithTimeout(ctx, s.patience)
	defer cancel()
	before := s.started
	if err := c.take(patient, s); err != nil || ctx.Err() != nil || s.started-before >= s.prefetch {
		return err
	}
	c.putBack(s, s.arrived())
	return nil
}

// replace starts the messages of a subscription that get a turn soon, and ends it in the background.
// If running ends first, the subscription stays the caller's.
func (c *Subscriber) replace(ctx, running context.Context, s *subscription) error {
	s.held.hold()
	if state := c.config.Gate.State(); state.Pace > 0 && !state.Holding && !s.single && !s.full() {
		s.impatient = true
		err := c.takeLast(running, s)
		s.impatient = false
		if err != nil && !errors.Is(err, errUnsuited) {
			return err
		}
	}
	if running.Err() != nil {
		if !s.single {
			s.releaseAcks()
		}
		return nil //nolint:nilerr // the pause or the shutdown takes over
	}
	c.retiring.Go(func() {
		defer s.endAfter(ctx, c.config.ShutdownTimeout)()
		c.dismiss(ctx, s)
		s.releaseAcks()
		c.retire(ctx, s)
	})
	return nil
}

// takeLast is take for a subscription that gets no further messages. It returns errUnsuited if the
// remaining ones would wait long.
func (c *Subscriber) takeLast(ctx context.Context, s *subscription) error {
	s.leaving = true
	defer func() { s.leaving = false }()
	if c.config.Gate.State().Pace == 0 {
		return c.take(ctx, s)
	}
	patient, cancel := context.WithTimeout(ctx, s.patience)
	defer cancel()
	err := c.take(patient, s)
	if err == nil && patient.Err() != nil && ctx.Err() == nil {
		return errUnsuited
	}
	return err
}

// dismiss cancels a subscription whose acknowledgements are held, and puts back the messages that
// no handler has started on.
func (c *Subscriber) dismiss(ctx context.Context, s *subscription) {
	if !s.single && !s.full() {
		_ = await.Sleep(ctx, quietTime) // for deliveries on their way; see finishArrived
	}
	for flushed := time.Now(); s.takesTurns && s.handlers.Load() > 0 && await.Sleep(s.during.Sending, quietTime/10) == nil; {
		if time.Since(flushed) > c.pause.longestHold || ctx.Err() != nil {
			flushed = time.Now()
			s.flushAcks()
		}
	}
	if await.Call(s.during.Sending, s.cancel) == nil {
		c.putBack(s, s.arrived())
	}
}

// putBack returns messages to their queue without counting a delivery. Where a requeue could count,
// they go to the end of the queue as copies.
func (c *Subscriber) putBack(s *subscription, messages []amqp.Delivery) {
	copying := make(chan struct{}, parallelCopies)
	mayCopy := func() bool {
		select {
		case copying <- struct{}{}:
		case <-s.during.Running.Done():
		}
		return s.during.Running.Err() == nil
	}
	for _, raw := range messages {
		switch {
		case s.during.Channel.Err() != nil:
			return // the broker has requeued them
		case s.requeueIsFree || !mayCopy():
			_ = raw.Nack(false, true)
		default:
			c.working.Add(1)
			s.unsettled.Go(func() {
				defer func() { <-copying; c.working.Add(-1) }()
				c.handle(s.during, raw, gate.Turn{}, func() {})
			})
		}
	}
}
