package sim_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/inside"
)

// This file has the programs under test: a publisher, and consumers with their handler.

var errHandler = errors.New("the handler's error")

func (s *simulation) connect(from *client) *ladder.Connection {
	c := &ladder.Connection{
		URLs:      []string{"amqp://broker.invalid"},
		Heartbeat: 2 * runLimit, // the fake broker sends none
		Logger:    slog.New(slog.DiscardHandler),
	}
	inside.Of(s.ladder).SetDial(c, s.broker.dialer(from))
	return c
}

// startPublisher publishes the scenario's messages. It does not wait for one call before it makes
// the next. The channel is closed when the publisher has stopped.
func (s *simulation) startPublisher() <-chan struct{} {
	p, err := ladder.NewPublisher(s.ladder, ladder.PublisherConfig{Connection: s.connect(&client{name: "publisher"}), Passive: s.passive})
	require.NoError(s.t, err)
	done := make(chan struct{})
	go func() {
		defer close(done)
		var calls sync.WaitGroup
		if s.backlog > 0 {
			s.publish(p, s.messages[:s.backlog])
		}
		for batch := range slices.Chunk(s.messages[s.backlog:], s.batchSize) {
			calls.Go(func() { s.publish(p, batch) })
			time.Sleep(s.publishGap)
		}
		calls.Wait()
		s.checkStop("publisher", p.Close(s.t.Context()))
	}()
	return done
}

func (s *simulation) publish(p *ladder.Publisher, batch []plannedMessage) {
	messages := make([]ladder.Message, len(batch))
	s.broker.update(func() {
		for i, m := range batch {
			messages[i] = ladder.Message{Destination: m.destination(), Delay: m.delay, Publishing: s.contentOf(m)}
			if s.deadlines {
				messages[i].Deadline = time.Now().Add(m.delay + s.maxAge)
			}
			s.history.addf("%s is given to the publisher with a delay of %v", m.name, m.delay)
			s.checker.publishing(m)
		}
	})
	ctx := s.t.Context()
	if s.publishDeadline > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, s.publishDeadline)
		defer cancel()
	}
	var options []ladder.PublishOption
	if s.withSlack > 0 {
		options = append(options, ladder.WithSlack(s.withSlack))
	}
	errs := send(ctx, p, messages, options...)
	if deadline, ok := ctx.Deadline(); ok && isPast(deadline) {
		s.failf("a publish has outlasted its deadline by %v", time.Since(deadline))
	}
	s.broker.update(func() {
		for i, m := range batch {
			s.history.addf("%s: the publisher returns %v", m.name, errs[i])
			s.checker.published(m.name, errs[i])
		}
	})
}

// send returns an error, or nil, for each message.
func send(ctx context.Context, p *ladder.Publisher, messages []ladder.Message, options ...ladder.PublishOption) []error {
	if m := messages[0]; len(messages) == 1 {
		options = append(options, ladder.WithDeadline(m.Deadline))
		return []error{p.PublishDelayed(ctx, m.Destination, m.Delay, m.Publishing, options...)}
	}
	errs := make([]error, len(messages))
	if batch, ok := errors.AsType[*ladder.BatchError](p.PublishBatch(ctx, messages, options...)); ok {
		for _, failed := range batch.Failed {
			errs[failed.Index] = failed.Err
		}
	}
	return errs
}

func (s *simulation) consumerConfig(from *client, passive bool) ladder.ConsumerConfig {
	v := s.variantOf(from)
	config := ladder.ConsumerConfig{
		Connection: s.connect(from), Queue: workQueue, Passive: passive,
		Concurrency: v.concurrency, Prefetch: v.prefetch,
		Retry: ladder.FixedSteps(retryDelays[:]), MaxAge: s.maxAge, ShutdownTimeout: s.shutdownTimeout,
	}
	if s.deadlines {
		config.MaxAge = 0
	}
	observer := latenessObserver{simulation: s, consumer: from}
	config.Connection.Observer = observer
	if s.rateInterval > 0 {
		config.RateLimit = ladder.Rate{Messages: 1, Per: s.rateInterval}
	}
	if !passive {
		config.Destinations = []string{workQueue}
		config.QueueArguments = map[string]any{"x-queue-type": string(s.queueType), "x-single-active-consumer": s.singleActive}
	}
	if s.mux && !passive {
		config.Destinations = append(config.Destinations, newDestination)
	}
	if s.temporary {
		config.QueueArguments["x-expires"] = time.Hour.Milliseconds()
	}
	if s.deliveryLimit > 0 && !passive {
		config.QueueArguments["x-delivery-limit"] = s.deliveryLimit
	}
	if s.hasKeys() {
		config.Key = func(d *ladder.Delivery) string { return s.key(from, d) }
		config.HandlerTimeout = handlerTimeout
		config.Connection.Observer = holdObserver{observer}
	}
	if s.hasLimits() {
		config.KeyLimit = func(key string) ladder.Limit { return s.currentLimit(key).asLimit() }
	}
	return config
}

func (s *simulation) key(consumer *client, d *ladder.Delivery) string {
	m, number := s.planned(string(d.Body)), deliveryNumber(d.CorrelationId)
	s.mu.Lock()
	defer s.mu.Unlock()
	if d.Attempt <= m.keyPanics && !consumer.dead {
		s.history.addf("%s (delivery %d) makes the key function panic", m.name, number)
		s.checker.keyPanicked(number)
		panic(errHandler)
	}
	s.checker.deliveries[number].keyWasCalled = true
	s.checker.deliveries[number].limit = s.currentLimit(m.key)
	s.history.addf("%s (delivery %d) has the key %q", m.name, number, m.key)
	return m.key
}

// A latenessObserver tells the checker what a consumer reports about its calls.
type latenessObserver struct {
	ladder.NopObserver
	*simulation
	consumer *client
}

func (o latenessObserver) Handled(_ context.Context, e ladder.HandleEvent) {
	if e.Queue == workQueue {
		o.whileAlive(o.consumer, func() { o.checker.checkLateness(o.consumer, e) })
	}
}

// A holdObserver also tells the checker about the holds of a consumer with keys.
type holdObserver struct{ latenessObserver }

func (o holdObserver) KeyHoldBegan(e ladder.HoldBackEvent) {
	o.whileAlive(o.consumer, func() {
		o.history.addf("%s holds the key %q", o.consumer.name, e.Key)
		o.checker.holdBegan(o.consumer, e)
	})
}

func (o holdObserver) KeyHoldEnded(e ladder.HoldBackEvent) {
	o.whileAlive(o.consumer, func() {
		o.history.addf("%s releases the key %q", o.consumer.name, e.Key)
		o.checker.holdEnded(o.consumer, e)
	})
}

func (o holdObserver) HoldBackBegan(ladder.HoldBackEvent) {
	o.failf("%s has keys, but holds back its whole queue", o.consumer.name)
}

func (holdObserver) HoldBackEnded(ladder.HoldBackEvent) {}

// startConsumer returns when the consumer is ready.
func (s *simulation) startConsumer(from *client, passive bool) (stop func()) {
	c, stop := s.runConsumer(from, passive)
	s.await(c.Ready(), from.name+" to start")
	return stop
}

// runConsumer does not wait for the consumer to be ready.
func (s *simulation) runConsumer(from *client, passive bool) (_ *ladder.Consumer, stop func()) {
	name := from.name
	config := s.consumerConfig(from, passive)
	if s.neighbour {
		stop := s.startNeighbour(config.Connection)
		s.broker.update(func() { s.neighbourStops = append(s.neighbourStops, stop) })
	}
	c, err := ladder.NewConsumer(s.newLadder(s.t, s.variantOf(from).slack), config)
	require.NoError(s.t, err)
	handler := s.handler(from)
	if s.mux {
		handler = s.muxHandler(from, handler)
	}
	ctx, cancel := context.WithCancel(s.t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		err := c.Run(ctx, handler)
		s.whileAlive(from, func() {
			s.history.addf("%s has stopped with %v", name, err)
			from.stopEnded = time.Now()
			s.checker.runReturned(from, err, isClosed(c.Ready()))
			s.checker.consumerStopped(from)
		})
		// On the virtual clock, all that Run has sent reaches the broker within the same instant.
		s.broker.after(time.Nanosecond, func() { s.checker.checkNothingIsOpen(s.broker, from) })
	}()
	return c, func() {
		s.broker.update(func() {
			s.history.addf("%s begins to stop", name)
			from.stopping = true
			from.stopBegan = time.Now()
		})
		cancel()
		s.await(ended, name+" to stop")
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// startNeighbour starts the consumer of an idle queue, which keeps a Connection open.
func (s *simulation) startNeighbour(c *ladder.Connection) (stop func()) {
	neighbour, err := ladder.NewConsumer(s.ladder, ladder.ConsumerConfig{Connection: c, Queue: "idle"})
	require.NoError(s.t, err)
	ctx, cancel := context.WithCancel(s.t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		s.checkStop("a neighbour", neighbour.Run(ctx, func(context.Context, *ladder.Delivery) error { return nil }))
	}()
	s.await(neighbour.Ready(), "a neighbour to start")
	return func() {
		cancel()
		s.await(ended, "a neighbour to stop")
	}
}

func (s *simulation) checkStop(name string, err error) {
	if err != nil {
		s.failf("%s stopped with an error: %v", name, err)
	}
}

// muxHandler puts a handler behind a Mux, and tells the checker what an outdated Mux postpones.
func (s *simulation) muxHandler(consumer *client, handler ladder.Handler) ladder.Handler {
	s.mu.Lock()
	defer s.mu.Unlock()
	isOutdated := s.rollout && !s.rolloutBegan && consumer.name == replicaName(0)
	if !isOutdated {
		return ladder.Mux{workQueue: handler, newDestination: handler}.Handle
	}
	s.rolloutBegan = true
	mux := ladder.Mux{workQueue: handler}
	return func(ctx context.Context, d *ladder.Delivery) error {
		err := mux.Handle(ctx, d)
		if m := s.planned(string(d.Body)); m.hasNewDestination {
			number := deliveryNumber(d.CorrelationId)
			delay, _ := ladder.AsRetryAfter(err)
			s.whileAlive(consumer, func() {
				s.history.addf("%s (delivery %d) has no handler in %s, and must wait for %v", m.name, number, consumer.name, delay)
				s.checker.foundNoHandler(number, delay)
			})
		}
		return err
	}
}

func (s *simulation) handler(consumer *client) ladder.Handler {
	return func(ctx context.Context, d *ladder.Delivery) error {
		m, number := s.planned(string(d.Body)), deliveryNumber(d.CorrelationId)
		s.whileAlive(consumer, func() {
			s.history.addf("%s (delivery %d) starts attempt %d in %s", m.name, number, d.Attempt, consumer.name)
			s.checker.handlerStarted(consumer, d)
			if s.followUps {
				s.passOn(ctx, d)
			}
		})
		if s.deafHandlers {
			var cancel context.CancelFunc
			ctx, cancel = keepOnlyDeadline(ctx)
			defer cancel()
		}
		speed := time.Duration(s.variantOf(consumer).speed)
		_ = await.Sleep(ctx, m.handlerTime/speed) // nextResult looks at ctx
		var hang time.Duration
		s.broker.update(func() { hang = s.troubles[m.key].hang.remaining() })
		if hang > 0 {
			_ = await.Sleep(ctx, hang)
		}

		if m.kills && ctx.Err() == nil {
			s.broker.update(func() {
				if !s.checker.crashesNeverEnd() {
					s.checker.killing(consumer, number)
					s.kill(consumer)
				}
			})
		}

		s.mu.Lock()
		defer s.mu.Unlock()
		if consumer.dead {
			return nil
		}
		r, wait := s.nextResult(ctx, m)
		s.history.addf("%s (delivery %d) ends with %s", m.name, number, r)
		if wait > 0 {
			s.history.addf("%s must wait for %v", m.name, wait)
		}
		s.checker.handlerEnded(consumer, number, r, wait)
		return handlerError(ctx, r, wait)
	}
}

// keepOnlyDeadline returns a context that ends only with the deadline of ctx, if there is one.
func keepOnlyDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	if deadline, ok := ctx.Deadline(); ok {
		return context.WithDeadline(context.WithoutCancel(ctx), deadline)
	}
	return context.WithCancel(context.WithoutCancel(ctx))
}

func (s *simulation) nextResult(ctx context.Context, m plannedMessage) (r result, wait time.Duration) {
	used, trouble := s.usedResults[m.name], s.troubles[m.key]
	isDown := s.outage.active() || trouble.outage.active()
	switch {
	case errors.Is(ctx.Err(), context.Canceled):
		return resultInterrupted, 0
	case isDown && m.isAsleep:
		s.checker.postponedInOutage++
		return resultRetryAfter, quietHoursDelay
	case isDown:
		return resultUnavailable, 0
	case s.throttling.active(), trouble.throttling.active():
		return resultUnavailable, max(s.throttling.remaining(), trouble.throttling.remaining())
	case ctx.Err() != nil:
		return s.timeoutResult, 0
	case used == len(m.results):
		return resultSuccess, 0
	}
	s.usedResults[m.name]++
	if m.results[used] == resultRetryAfter {
		wait = m.retryAfter
	}
	return m.results[used], wait
}

func handlerError(ctx context.Context, r result, wait time.Duration) error {
	switch r {
	case resultError:
		return errHandler
	case resultPanic:
		panic(errHandler)
	case resultPermanent:
		return ladder.Permanent(errHandler)
	case resultRetryAfter:
		return ladder.RetryAfter(wait)
	case resultUnavailable:
		if wait > 0 {
			return ladder.UnavailableFor(errHandler, wait)
		}
		return ladder.Unavailable(errHandler)
	case resultInterrupted:
		return ctx.Err()
	default:
		return nil
	}
}
