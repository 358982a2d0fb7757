package ledger

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

// This file has the events of other services on the ladder, which do as they like with their own
// queues. Each kind of event is also a destination, which the bystander shares. These services may
// lose messages, but must not get one early.

const (
	burstSize   = 150 // several times the 32 messages that block a level
	queueExpiry = 8 * unit
)

// A service is a consumer with its own queue and its own network.
type service struct {
	*replica
	queue    string
	received atomic.Int32
}

// startService starts a consumer of a new queue. Its lost connections are no faults of the run,
// because they must have no effect on the others.
func (r *run) startService(ctx context.Context, kind feature, autoDelete bool, arguments amqp.Table) (*service, error) {
	s := &service{queue: fmt.Sprint(kind, "-", r.services.Add(1))}
	target, err := url.Parse(r.url)
	if err != nil {
		return nil, err
	}
	return s, r.declare(ctx, "starting "+s.queue, func(context.Context) error {
		if autoDelete { // a consumer cannot declare such a queue
			if err := r.withOwnChannel(func(ch *amqp.Channel) error {
				_, err := ch.QueueDeclare(s.queue, true, true, false, false, arguments)
				return err
			}); err != nil {
				return err
			}
		}
		proxy, err := brokertest.NewFaultProxy(ctx, target.Host)
		if err != nil {
			return err
		}
		through := *target
		through.Host = proxy.Addr()
		connection := fixture.Patient(through.String())
		connection.Logger = slog.New(slog.DiscardHandler)
		running, cancel := context.WithCancel(ctx)
		s.replica = &replica{name: s.queue, proxy: proxy, cancel: cancel, exited: make(chan struct{})}
		_, err = s.consume(running, r.operator.Load().Ladder(), ladder.ConsumerConfig{
			Connection: connection, Queue: s.queue, QueueArguments: arguments, Destinations: []string{string(kind)},
			ShutdownTimeout: shutdownTimeout,
		}, func(_ context.Context, d *ladder.Delivery) error {
			arrived := time.Now()
			r.account.update(func(a *account) { a.checkDue(a.record(d.MessageId), arrived) })
			s.received.Add(1)
			return nil
		})
		if err != nil {
			r.stopService(s.replica)
		}
		return err
	})
}

// stopService is like stop, but ignores how the consumer ends.
func (r *run) stopService(p *replica) {
	p.cancel()
	for _, result := range p.results {
		select {
		case err := <-result:
			r.note("Run of %s returns %v", p.name, err)
		case <-time.After(maxWait):
			r.violate(stepFailed, "Run of %s does not return", p.name)
		}
	}
	if p.proxy != nil {
		p.exit()
	}
	r.note("%s has stopped", p.name)
}

// withOwnChannel is like withChannel, but any goroutine may call it.
func (r *run) withOwnChannel(do func(*amqp.Channel) error) error {
	conn, err := r.dial()
	if err != nil {
		return err
	}
	defer func() { _ = conn.CloseDeadline(time.Now().Add(maxWait)) }()
	ch, err := conn.Channel()
	if err != nil {
		return err
	}
	return do(ch)
}

// visit starts consumers with short-lived queues, which stop or crash during a burst. That deletes
// the auto-delete queues at once. The others expire during a second burst.
func (r *run) visit(ctx context.Context, e event) error {
	random := r.random(e.kind, e.at)
	visitors := make([]*service, 6)
	errs := make([]error, len(visitors))
	var starting, all sync.WaitGroup
	for i := range visitors {
		arguments, autoDelete := amqp.Table{"x-queue-type": "classic"}, i >= 2
		if !autoDelete {
			arguments["x-expires"] = queueExpiry.Milliseconds()
		}
		starting.Go(func() { visitors[i], errs[i] = r.startService(ctx, e.kind, autoDelete, arguments) })
	}
	starting.Wait()
	delay := pick(random, unit, 2*unit)
	all.Go(func() {
		r.burst(ctx, e.kind, delay)
		r.burst(ctx, e.kind, delay+queueExpiry)
	})
	for i, s := range visitors {
		if errs[i] != nil {
			continue
		}
		wanted, crashes := 1+random.Int32N(burstSize/3), i%2 == 0
		all.Go(func() {
			// Only a restart of the broker explains why a visitor misses most of two bursts.
			if !r.await(func() bool { return s.received.Load() >= wanted }) && r.restart() == noRestart {
				errs[i] = fmt.Errorf("%s got only %d messages", s.queue, s.received.Load())
			}
			if crashes {
				r.note("%s crashes", s.queue)
				s.exit()
			}
			r.stopService(s.replica)
		})
	}
	all.Wait()
	return errors.Join(errs...)
}

// await waits for a moment within a burst, which testwait.Poll would miss. It gives up soon if a
// restart of the broker can have lost the burst.
func (r *run) await(reached func() bool) bool {
	limit := maxLateness + horizon
	if r.restart() != noRestart {
		limit = horizon
	}
	for began := time.Now(); !reached(); time.Sleep(2 * time.Millisecond) {
		if time.Since(began) > limit {
			return false
		}
	}
	return true
}

// purge purges a queue.
func (r *run) purge(ctx context.Context, e event) error {
	arguments := amqp.Table{"x-queue-type": pick(r.random(e.kind, e.at), "classic", "quorum")}
	return r.abandonQueue(ctx, e, arguments, func(ch *amqp.Channel, queue string) error {
		_, err := ch.QueuePurge(queue, false)
		return err
	})
}

// deleteService deletes a queue without unbinding it.
func (r *run) deleteService(ctx context.Context, e event) error {
	arguments := amqp.Table{"x-queue-type": "classic"}
	return r.abandonQueue(ctx, e, arguments, func(ch *amqp.Channel, queue string) error {
		_, err := ch.QueueDelete(queue, false, false, false)
		return err
	})
}

// fillService fills a queue, which then refuses messages until the end of the run.
func (r *run) fillService(ctx context.Context, e event) error {
	arguments := amqp.Table{
		"x-queue-type": pick(r.random(e.kind, e.at), "classic", "quorum"), "x-max-length": int64(5), "x-overflow": "reject-publish",
	}
	return r.abandonQueue(ctx, e, arguments, func(*amqp.Channel, string) error { return nil })
}

// abandonQueue lets a consumer set up a queue and stop. It then sends a burst, and calls do when
// its first messages have left the ladder.
func (r *run) abandonQueue(ctx context.Context, e event, arguments amqp.Table, do func(ch *amqp.Channel, queue string) error) error {
	s, err := r.startService(ctx, e.kind, false, arguments)
	if err != nil {
		return err
	}
	r.stopService(s.replica)
	var sending sync.WaitGroup
	defer sending.Wait()
	sending.Go(func() { r.burst(ctx, e.kind, unit) })
	return r.retry(ctx, string(e.kind), func(context.Context) error {
		return r.withOwnChannel(func(ch *amqp.Channel) error {
			r.await(func() bool { return r.bystander.hasReceived(e.kind) })
			return do(ch, s.queue)
		})
	})
}

func (r *run) burst(ctx context.Context, kind feature, delay time.Duration) {
	r.send(ctx, r.bystander.publisher, string(kind), delay, burstSize)
}
