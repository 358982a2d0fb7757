package ledger

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"sync"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// A replica stands for a process that consumes the work queue, and the neighbour's if there is one.
type replica struct {
	name     string
	proxy    *brokertest.FaultProxy
	consumer *ladder.Consumer // of the work queue
	cancel   context.CancelFunc
	results  []chan error  // of each Run
	exited   chan struct{} // closed when the results of its handlers no longer count
	network  sync.Mutex    // held during a network fault
}

func (p *replica) hasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

func (p *replica) exit() {
	if !p.hasExited() {
		_ = p.proxy.Close() // it resets the connections in any case
		close(p.exited)
	}
}

// consume runs a consumer, and waits until it is ready. Unlike fixture.Start, it returns its errors,
// because events don't run in the test's goroutine.
func (p *replica) consume(ctx context.Context, l *ladder.Ladder, config ladder.ConsumerConfig, handler ladder.Handler) (*ladder.Consumer, error) {
	c, err := ladder.NewConsumer(l, config)
	if err != nil {
		return nil, err
	}
	fixture.Internals.Subscriber(c).SetPauseInterval(pauseInterval)
	result := make(chan error, 1)
	p.results = append(p.results, result)
	go func() {
		result <- c.Run(ctx, handler)
		close(result)
	}()
	select {
	case <-c.Ready():
		return c, nil
	case err := <-result:
		return nil, fmt.Errorf("%s has ended: %w", p.name, err)
	case <-time.After(maxWait):
		return nil, fmt.Errorf("%s is not ready: %w", p.name, c.Healthy())
	}
}

// startReplica adds a replica with the current ladder.
func (r *run) startReplica(ctx context.Context) error {
	return r.declare(ctx, "starting a replica", func(context.Context) error { return r.tryReplica(ctx) })
}

func (r *run) tryReplica(ctx context.Context) error {
	target, err := url.Parse(r.url)
	if err != nil {
		return err
	}
	proxy, err := brokertest.NewFaultProxy(ctx, target.Host)
	if err != nil {
		return err
	}
	target.Host = proxy.Addr()
	r.starts++
	ctx, cancel := context.WithCancel(ctx)
	p := &replica{name: fmt.Sprint("r", r.starts), proxy: proxy, cancel: cancel, exited: make(chan struct{})}
	r.restoreNetwork(p)

	l, config := r.operator.Load().Ladder(), r.consumer
	config.Connection = r.connection(p.name, target.String())
	if r.has[keyed] {
		config.Key = keyOf
	}
	p.consumer, err = p.consume(ctx, l, config, func(ctx context.Context, d *ladder.Delivery) error { return r.handle(ctx, p, d) })
	if err == nil && r.has[neighbour] {
		_, err = p.consume(ctx, l, ladder.ConsumerConfig{
			Connection: config.Connection, Queue: neighbourQueue, Destinations: []string{destination}, ShutdownTimeout: shutdownTimeout,
		}, r.handleNeighbour)
	}
	if err != nil {
		r.stop(p)
		return err
	}
	r.replicas = append(r.replicas, p)
	r.note("%s is ready", p.name)
	go r.watchHealth(ctx, p)
	return nil
}

func (r *run) stopOldest() {
	r.stop(r.replicas[0])
	r.replicas = r.replicas[1:]
}

func (r *run) stopAll() {
	var stopping sync.WaitGroup
	for _, p := range r.replicas {
		stopping.Go(func() { r.stop(p) })
	}
	stopping.Wait()
	r.replicas = nil
}

func (r *run) stop(p *replica) {
	defer p.exit()
	r.account.update(func(a *account) {
		a.stops++
		a.note("", "%s stops", p.name)
	})
	began := time.Now()
	p.cancel()
	for _, result := range p.results {
		select {
		case err := <-result:
			if r.has[ignoresContext] && errors.Is(err, ladder.ErrShutdownTimeout) {
				end := r.beginFault(p.name + " abandons its handlers")
				end()
			} else if err != nil {
				r.symptom(p.name+" ends", err)
			}
		case <-time.After(maxWait):
			r.violate(stepFailed, "Run of %s does not return", p.name)
		}
	}
	const closing = 6 * time.Second // five for the connections, and one for the journal
	if took := time.Since(began); took > shutdownTimeout+closing+latency {
		r.violate(slowShutdown, "%s took %v", p.name, took)
	}
	r.note("%s has stopped", p.name)
}

// health is Healthy without the refusals that a full failed queue must cause.
func (r *run) health(p *replica) error {
	err := p.consumer.Healthy()
	if r.has[fullFailedQueue] && errors.Is(err, ladder.ErrNacked) {
		return nil
	}
	return err
}

func (r *run) watchHealth(ctx context.Context, p *replica) {
	for ctx.Err() == nil {
		if err := r.health(p); err != nil && ctx.Err() == nil {
			r.account.update(func(a *account) {
				if a.faultsSince(time.Now()) == 0 {
					a.violate(unhealthy, "", "%s: %v", p.name, err)
				}
			})
		}
		select {
		case <-ctx.Done():
		case <-time.After(250 * time.Millisecond):
		}
	}
}

func (r *run) awaitHealth() {
	for _, p := range r.replicas {
		if !testwait.Poll(maxWait, func() bool { return r.health(p) == nil }) {
			r.violate(stepFailed, "%s does not recover: %v", p.name, r.health(p))
		}
	}
}
