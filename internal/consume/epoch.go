package consume

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/gate"
	"github.com/rabbitladder/ladder/internal/session"
)

// An epoch is a period of consuming on one session. It begins with the declaration of the queue,
// and ends with a failure, a pause, a resume or a move to another connection. Under a rate limit or
// a tripped circuit breaker, one epoch can have many subscriptions.
type epoch struct {
	session   *session.Session
	queueInfo declare.QueueInfo
	traits    queueTraits
	paused    bool
	initial   *subscription // nil if the queue is paused, or the rate limit or the breaker delays subscribing
}

func (ep *epoch) close() {
	if ep.initial != nil {
		ep.initial.close()
	}
}

// callOrDiscard returns the result of call(), or an error if ctx ends first. If call() succeeds
// after that, its result is passed to discard(). Both run in a goroutine of the group.
//
// If needsAnswer is true when ctx ends, callOrDiscard waits up to lastAnswerTimeout longer.
// needsAnswer may be nil.
func callOrDiscard[T any](
	ctx context.Context, group *sync.WaitGroup, needsAnswer *atomic.Bool, call func() (*T, error), discard func(*T),
) (*T, error) {
	if ctx.Err() != nil {
		return nil, session.NotConnected(ctx.Err())
	}
	type result struct {
		value *T
		err   error
	}
	done := make(chan result)
	abandoned := make(chan struct{})
	defer close(abandoned)
	group.Go(func() {
		value, err := call()
		select {
		case done <- result{value, err}:
		case <-abandoned:
			if err == nil {
				discard(value)
			}
		}
	})
	select {
	case r := <-done:
		return r.value, r.err
	case <-ctx.Done():
	}
	if needsAnswer != nil && needsAnswer.Load() {
		select {
		case r := <-done:
			return r.value, r.err
		case <-time.After(lastAnswerTimeout):
		}
	}
	return nil, session.NotConnected(ctx.Err())
}

func (c *Subscriber) startEpoch(ctx context.Context, on *session.Session) (*epoch, error) {
	defer c.subscribing.Store(false)
	ep, err := callOrDiscard(ctx, &c.open.setups, &c.subscribing, func() (*epoch, error) {
		done, err := on.AcquireStartSlot(ctx)
		if err != nil {
			return nil, err
		}
		declared := sync.OnceFunc(func() {
			c.open.setups.Go(func() { c.config.FinishDeclare(ctx, on) })
			done()
		})
		defer declared()
		return c.declareAndSubscribe(ctx, on, declared)
	}, (*epoch).close)
	return ep, c.replaceTransientRefusal(err)
}

// declareAndSubscribe calls declared() before it waits for a queue that may be down, so that the
// wait holds up neither FinishDeclare nor the starts of other consumers.
func (c *Subscriber) declareAndSubscribe(ctx context.Context, on *session.Session, declared func()) (ep *epoch, err error) {
	setupCtx, cancel := context.WithTimeout(session.Detach(ctx), c.config.SetupTimeout)
	defer cancel()
	info, err := c.config.Declare(setupCtx, on)
	if err != nil {
		return nil, err
	}
	ep = &epoch{session: on, queueInfo: info, traits: newQueueTraits(info, on.Version(), &c.config)}
	state := c.config.Gate.State()
	if c.peers.isNeeded() && !c.WasReady() {
		if err := c.peers.checkAccess(setupCtx, on); err != nil {
			return nil, err
		}
	}
	if !ep.queueInfo.Temporary {
		ep.paused, err = c.startsPaused(setupCtx, on)
		if ep.paused || err != nil {
			return ep, err
		}
	}
	if state.Wait > subscribeLeadTime && !ep.traits.mayAutoDelete {
		return ep, nil // the consumer subscribes shortly before its next permit
	}
	if c.mayBeClassic(ep) {
		declared()
	}
	ep.initial, err = c.openSubscription(ctx, setupCtx, ep)
	return ep, err
}

func (c *Subscriber) subscribe(ctx context.Context, ep *epoch) (*subscription, error) {
	defer c.subscribing.Store(false)
	s, err := callOrDiscard(ctx, &c.open.setups, &c.subscribing, func() (*subscription, error) {
		setupCtx, cancel := context.WithTimeout(session.Detach(ctx), c.config.SetupTimeout)
		defer cancel()
		return c.openSubscription(ctx, setupCtx, ep)
	}, (*subscription).close)
	return s, c.replaceTransientRefusal(err)
}

// openSubscription subscribes to the queue. ctx lasts until the consumer shuts down, and setupCtx
// limits the calls to the broker.
func (c *Subscriber) openSubscription(ctx, setupCtx context.Context, ep *epoch) (*subscription, error) {
	s := newSubscription(ep.traits, c.planPrefetch(ep.traits))
	s.acks.size = ackBatchSize(s.prefetch, c.config.Concurrency)
	// The other half of the spare prefetch is for new deliveries, and for messages being deferred.
	s.scheduler = gate.NewScheduler[*job](c.config.Gate, max(s.prefetch-c.config.Concurrency, 0)/2)
	s.setAside = func(j *job) { c.messageOf(j).SetAside(s.contexts, 0) }
	if c.config.RespectsIsolation() {
		s.consumerTag = entry.ConsumerTag
	}
	if s.maybeSingleActive { // a new subscription goes behind those of the standbys
		c.config.Gate.StandBy()
	}
	c.subscribing.Store(s.mayGetPastLimit()) // before openChannel checks ctx
	consume := func() error { return s.consume(ctx, &c.config, &c.overruns) }
	err := ep.session.Call(setupCtx, func() error { return s.openChannel(ctx, ep.session) })
	switch {
	case err != nil:
	case c.mayBeClassic(ep):
		err = c.awaitQueue(ctx, ep.session, consume)
	default:
		err = ep.session.Call(setupCtx, consume)
	}
	if err != nil {
		return nil, session.Explain(err)
	}
	c.open.add(s)
	// A classic queue can work on a node without a majority, and a reconnect could delete it.
	classic := ep.queueInfo.Classic || ep.queueInfo.Ephemeral
	unregister := ep.session.KeepWhile(func() bool { return classic || c.inProgress.Load() > 0 })
	context.AfterFunc(s.contexts.Channel, unregister) //nolint:contextcheck // the subscription outlasts ctx
	return s, nil
}

// runEpoch waits until the start channel is closed, and then handles messages or waits out a pause.
// It returns the last subscription, if there is one. The context untilRejoin ends when the consumer
// should move back to the connection that consumers share; runEpoch then returns errRejoinDue.
func (c *Subscriber) runEpoch(ctx, untilRejoin context.Context, ep *epoch, start <-chan struct{}) (*subscription, error) {
	epochCtx, end := context.WithCancel(ctx)
	defer end()
	if !c.config.Passive {
		c.open.setups.Go(func() { c.config.KeepBound(epochCtx, ep.session) })
	}
	switch {
	case !await.Signal(ctx, start):
		return ep.initial, nil
	case ep.paused:
		return nil, c.awaitResume(ctx, untilRejoin, ep.session)
	case c.peers.isNeeded():
		go c.peers.run(epochCtx, ep)
	}
	return c.dispatchUntilPaused(ctx, untilRejoin, ep)
}

// replaceTransientRefusal replaces the broker's refusals that are temporary. The new errors are not
// [session.Refused], so the Subscriber keeps retrying, and logs no suggested fix. Other errors are
// returned unchanged.
func (c *Subscriber) replaceTransientRefusal(err error) error {
	refused, ok := errors.AsType[*amqp.Error](err)
	switch {
	case !ok:
		return err
	// Detect an exclusive consumer by the start of the text, because the broker may cut off the
	// final "in exclusive use". A permission error does not match: it says "access to queue".
	case refused.Code == amqp.AccessRefused && strings.HasPrefix(refused.Reason, "ACCESS_REFUSED - queue '"):
		c.closeBound()
		return fmt.Errorf("queue %s has an exclusive consumer: waiting for it to end", c.config.Queue)
	case errors.Is(err, session.ErrMissing) && strings.HasPrefix(refused.Reason, "NOT_FOUND - no queue") && c.config.IsForeign():
		return declare.QueueGoneError(c.config.Queue)
	case c.hasExpiredAtStart(refused):
		return fmt.Errorf("queue %s was deleted or has expired during the start", c.config.Queue)
	case session.NodeDown(refused):
		isOwnQueue := strings.Contains(refused.Reason, " queue '"+c.config.Queue+"'")
		if isOwnQueue && session.HomeNodeDown(err) { // Mnesia can't bind the queue until the node is back
			c.closeBound()
		}
		return fmt.Errorf("a queue is unavailable, and its node may be down: %w", err)
	}
	return err
}

// hasExpiredAtStart reports whether the queue is gone although the first start has just declared
// it. A declaration with no-wait does not reset the expiry timer of an existing queue.
func (c *Subscriber) hasExpiredAtStart(refused *amqp.Error) bool {
	isGone := strings.HasPrefix(refused.Reason, "NOT_FOUND - no queue '"+c.config.Queue+"'")
	return isGone && !c.config.Passive && !c.WasReady()
}
