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
	// prefetchWindow is the time for which a new subscription prefetches under a rate.
	prefetchWindow = time.Second
	// maxPrefetchWindow is how long prefetched messages may need to start. Otherwise their subscription
	// is replaced.
	maxPrefetchWindow = 3 * time.Second
	// subscribeLeadTime is how long before a turn the consumer subscribes.
	subscribeLeadTime = 500 * time.Millisecond
	// maxPermitWait limits how long the messages of one prefetch wait at the gate. A message can be part
	// of two, and RabbitMQ supports no consumer_timeout below a minute.
	defaultMaxPermitWait = 20 * time.Second
	// channelCloseTimeout is how long the channel of an ended subscription may take to close.
	channelCloseTimeout = 10 * time.Second
	// handlerPollInterval is how often the consumer looks whether handlers have finished.
	handlerPollInterval = 10 * time.Millisecond
	// maxParallelRepublishes limits how many messages are put back at the same time.
	maxParallelRepublishes = 64
)

// errResubscribe ends take when a subscription no longer suits the gate.
var errResubscribe = errors.New("the subscription does not suit the gate")

// SetLongestWait sets how long a message may wait at the gate. Tests call it before Consume.
func (c *Subscriber) SetLongestWait(d time.Duration) { c.maxPermitWait = d }

// choosePrefetch fits a new subscription to the gate.
func (c *Subscriber) choosePrefetch(s *subscription) {
	config, state := &c.config, c.config.Gate.State()
	s.prefetch, s.maxPermitWait, s.maxPrefetchWindow = config.Prefetch, c.maxPermitWait, maxPrefetchWindow
	if s.consumerTimeout > 0 {
		s.maxPermitWait = min(s.maxPermitWait, s.consumerTimeout/3)
	}
	if state.PermitInterval > 0 {
		permits := func(in time.Duration) int {
			return int(min(max(in/state.PermitInterval, 1), time.Duration(config.Prefetch)))
		}
		s.prefetch = permits(prefetchWindow)
		if c.slowHandlers || s.singleActive { // it also needs messages for the running handlers
			s.prefetch = max(s.prefetch, min(s.prefetch+config.Concurrency, permits(s.maxPermitWait/2)))
			s.maxPrefetchWindow = max(maxPrefetchWindow, s.maxPermitWait*3/4)
		}
	}
	switch {
	case s.mayAutoDelete:
		s.prefetch = max(s.prefetch, config.Concurrency)
	case state.Tripped || state.PermitInterval > maxPrefetchWindow:
		s.prefetch, s.oneShot = 1, true
		s.delayedAcks.enable() // or the broker would send a second message
	}
}

// getsPermitsSoon reports whether the subscription's messages get their turns soon.
func (s *subscription) getsPermitsSoon(state gate.State) bool {
	switch {
	case s.oneShot:
		return state.Wait <= s.maxPermitWait || state.Wait == gate.Unknown
	case s.draining:
		return !state.Tripped && state.Wait <= s.maxPermitWait
	}
	return !state.Tripped && state.PermitInterval <= s.maxPrefetchWindow/time.Duration(s.prefetch)
}

// mustStaySubscribed reports whether the subscription must be kept even if it does not suit the gate. The broker
// could delete a temporary queue, or hand a queue to the next single active consumer, which would
// call the dependency again.
func (s *subscription) mustStaySubscribed(state gate.State) bool {
	return !s.draining && (s.mayAutoDelete || s.singleActive && state.Tripped && !s.oneShot)
}

// dispatchAndResubscribe handles messages until running ends or a subscription fails, and replaces the subscription
// as the gate requires. It takes and returns the current subscription, which can be nil.
func (c *Subscriber) dispatchAndResubscribe(ctx, active context.Context, ep *epoch, s *subscription) (_ *subscription, err error) {
	for err == nil && active.Err() == nil {
		if s == nil {
			s, err = c.resubscribe(ctx, active, ep)
			continue
		}
		switch err = c.dispatch(active, s); {
		case !errors.Is(err, errResubscribe):
		case s.mustStaySubscribed(c.config.Gate.State()):
			c.putBack(s) // the broker sends them or others again
			err = nil
		default:
			s, err = c.endForResubscribe(ctx, active, s)
		}
	}
	return s, err
}

// resubscribe returns a subscription when a handler can start soon, or nil if running ends first. If
// the connection has no channel left, it waits for those of its earlier subscriptions. An error would
// make the consumer leave the connection, and end their handlers.
func (c *Subscriber) resubscribe(ctx, active context.Context, ep *epoch) (*subscription, error) {
	for busy := time.Now(); ; _ = await.Sleep(active, quietPeriod) {
		if err := c.waitToSubscribe(active, ep); err != nil || active.Err() != nil {
			return nil, err
		}
		s, err := c.subscribe(ctx, ep)
		if c.inProgress.Load() > 0 {
			busy = time.Now()
		}
		if !errors.Is(err, amqp.ErrChannelMax) || time.Since(busy) > channelCloseTimeout {
			return s, err
		}
	}
}

// waitToSubscribe waits without a subscription until a handler can start soon, or ctx ends.
func (c *Subscriber) waitToSubscribe(ctx context.Context, ep *epoch) error {
	existing, stop := c.whileQueueExists(ctx, ep.session)
	defer stop()
	for existing.Err() == nil {
		state := c.config.Gate.State()
		wait := state.Wait - subscribeLeadTime
		switch {
		case wait > 0:
		case len(c.handlerSlots) == cap(c.handlerSlots) || c.inProgress.Load() >= int64(c.config.Prefetch):
			wait = quietPeriod
		case c.pause.isPausedNow(ctx, ep.session): // `ladder pause` may have seen no consumer, and returned
			wait = c.pause.interval
		default:
			return nil
		}
		select {
		case <-time.After(wait):
		case <-state.Changed:
		case <-existing.Done():
		case <-ep.session.Done():
			return ep.session.Err()
		}
	}
	if ctx.Err() == nil {
		return c.queueDeletedError()
	}
	return nil
}

// acquirePermit returns a turn for a message that has arrived, or the zero Turn if ctx ends first.
func (c *Subscriber) acquirePermit(ctx context.Context, s *subscription) (gate.Permit, error) {
	for {
		permit, state := c.config.Gate.Take()
		switch {
		case permit.Granted():
			s.handlersStarted++
			if s.handlersStarted%s.prefetch == 0 {
				s.waitedForPermits = 0 // the messages that have waited so far have all started
			}
			return permit, nil
		case s.waitedForPermits >= s.maxPermitWait || !s.getsPermitsSoon(state) && !s.mustStaySubscribed(state):
			return permit, errResubscribe
		}
		began := time.Now()
		select {
		case <-time.After(min(state.Wait, s.maxPermitWait-s.waitedForPermits)):
		case <-state.Changed:
		case <-s.contexts.Channel.Done():
			return permit, s.closeErr
		case <-ctx.Done():
			return permit, nil
		}
		s.waitedForPermits += time.Since(began)
	}
}

// isStarved reports whether the broker sends no more messages, although another handler could
// start. Handlers that take longer than the supply lasts would otherwise keep the rate down. A single
// active consumer gains nothing from a second subscription.
func (c *Subscriber) isStarved(ctx context.Context, s *subscription) bool {
	if s.oneShot {
		return s.handlersStarted > 0
	}
	for s.prefetch < c.config.Concurrency && !s.singleActive && !s.draining && s.prefetchUsedUp() {
		if c.config.Gate.State().Wait == 0 {
			c.slowHandlers = true
			return true
		}
		if await.Sleep(ctx, handlerPollInterval) != nil {
			break
		}
	}
	return false
}

// prefetchUsedUp reports whether all messages that the prefetch allows are in running handlers.
func (s *subscription) prefetchUsedUp() bool { return s.runningHandlers.Load() >= int64(s.prefetch) }

// endForResubscribe starts the messages of a subscription that get a turn soon, and ends it in the background.
// It returns nil then. After an error, or if running ends first, it returns the subscription.
func (c *Subscriber) endForResubscribe(ctx, active context.Context, s *subscription) (*subscription, error) {
	s.delayedAcks.enable()
	if state := c.config.Gate.State(); state.PermitInterval > 0 && !state.Tripped && !s.oneShot && !s.prefetchUsedUp() {
		limited, cancel := context.WithTimeout(active, s.maxPermitWait)
		defer cancel()
		err := c.drain(limited, s)
		if errors.Is(err, errResubscribe) {
			err = nil
		}
		if err != nil || active.Err() != nil {
			s.resumeAcks()
			return s, err
		}
	}
	c.endInBackground(ctx, s, false)
	return nil, nil //nolint:nilnil // see above
}

// endInBackground ends a subscription in the background. Its acknowledgements must be held. If inOrder is
// true, its messages are requeued even where that counts a delivery.
func (c *Subscriber) endInBackground(ctx context.Context, s *subscription, inOrder bool) {
	started := c.handlersStarted.Load()
	c.ending.Go(func() {
		defer s.startShutdownTimersAfter(ctx, c.config.ShutdownTimeout)()
		c.waitToCancel(ctx, s, started)
		// If a call fails, the broker requeues the messages.
		if inOrder || ctx.Err() != nil {
			_ = s.stop(s.contexts.Sending) //nolint:contextcheck // it outlasts ctx, as the handlers do
		} else {
			_ = c.cancelAndPutBack(s.contexts.Sending, s) //nolint:contextcheck // the same
		}
		c.closeWhenSettled(ctx, s)
	})
}

// drain is take for a subscription that gets no further messages, because it is cancelled or its
// acknowledgements are held. It returns nil when it has none left.
func (c *Subscriber) drain(ctx context.Context, s *subscription) error {
	s.draining = true
	defer func() { s.draining = false }()
	return c.dispatch(ctx, s)
}

// waitToCancel waits until a subscription whose acknowledgements are held can be cancelled. One that
// takes turns waits for its handlers. That ends early if more than started handlers have started,
// because another subscription gets no messages from a queue with a single active consumer.
func (c *Subscriber) waitToCancel(ctx context.Context, s *subscription, started int64) {
	if !s.oneShot && !s.prefetchUsedUp() {
		_ = await.Sleep(ctx, quietPeriod) // for deliveries on their way; see cancelThenDrain
	}
	flushed := time.Now()
	for s.maybeSingleActive && s.runningHandlers.Load() > 0 && c.handlersStarted.Load() == started && s.contexts.Sending.Err() == nil {
		time.Sleep(handlerPollInterval)
		if time.Since(flushed) > c.pause.maxAckDelay || ctx.Err() != nil {
			flushed = time.Now()
			s.flushAcks()
		}
	}
}

// cancelAndPutBack cancels a subscription, and puts back the messages that no handler has started on.
func (c *Subscriber) cancelAndPutBack(ctx context.Context, s *subscription) error {
	if err := await.Call(ctx, s.cancelOnce); err != nil {
		return err
	}
	s.resumeAcks()
	c.putBack(s)
	return await.Call(ctx, s.stopOnce) // those that a shutdown has kept from being copied
}

// putBack returns the messages that have arrived to their queue, without counting a delivery. Where
// a requeue could count, they go to the end of the queue as copies. If a shutdown begins meanwhile,
// the others stay in the subscription, because it may still be consuming and would get them again.
func (c *Subscriber) putBack(s *subscription) {
	s.waitedForPermits = 0
	copying := make(chan struct{}, maxParallelRepublishes)
	mayCopy := func() bool {
		select {
		case copying <- struct{}{}:
		case <-s.contexts.Running.Done():
		}
		return s.contexts.Running.Err() == nil
	}
	messages := s.takeUnstarted()
	for i, raw := range messages {
		switch {
		case s.contexts.Channel.Err() != nil:
			return // the broker has requeued them
		case s.requeueIsFree:
			_ = raw.Nack(false, true)
		case !mayCopy():
			s.toRequeue = messages[i:]
			return
		default:
			c.inProgress.Add(1)
			s.unsettled.Go(func() {
				defer func() { <-copying; c.inProgress.Add(-1) }()
				c.handle(s.contexts, raw, gate.Permit{}, func() {})
			})
		}
	}
}
