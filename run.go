package ladder

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"
)

const (
	// defaultShutdownTimeout is for the handlers of consumers and servers. It leaves time to close
	// the connections within the 30 seconds that Kubernetes gives a pod.
	defaultShutdownTimeout = 20 * time.Second
	// closeTimeout is for publishers. It is longer than they wait for a silent broker.
	closeTimeout = 10 * time.Second
)

// Run runs the parts of a service until ctx ends, a part fails, or the process gets SIGINT or
// SIGTERM. A second signal ends the process at once. The order of the parts does not matter:
//
//	err := ladder.Run(ctx, publisher, orders.With(bill), ladder.Task(relay.Run), ladder.Server(web))
//
// Consumers and servers start at once. Tasks start when all publishers are connected and all
// consumers have bound their queues, so that no message of a task is parked. Run waits for a broker
// that is down, but fails at once if the broker refuses access.
//
// Consumers, servers and tasks stop together. Run closes the publishers last, so that handlers can
// publish until they return. Run also returns when no consumer, server or task is left running.
//
// Run returns the first error of a part. It ignores errors that wrap [context.Canceled] once it has
// begun to stop, so a signal is no error, even before the broker was reached. If a deadline of ctx
// passes before that, the error wraps [ErrNotConnected].
func Run(ctx context.Context, parts ...Part) error {
	all := make([]part, len(parts))
	for i, p := range parts {
		if p != nil {
			all[i] = p.part()
		}
		if all[i].run == nil {
			return invalidConfig("part", i+1, "must not be nil")
		}
	}
	running, stop := context.WithCancel(ctx)
	defer stop()
	signalled, restore := signal.NotifyContext(context.WithoutCancel(ctx), os.Interrupt, syscall.SIGTERM)
	defer restore()
	context.AfterFunc(signalled, func() { restore(); stop() })

	var first error
	var once sync.Once
	fail := func(err error) { once.Do(func() { first = err; stop() }) }
	var group sync.WaitGroup
	for _, p := range all {
		group.Go(func() {
			err := p.runAmong(running, all)
			stopping := running.Err() != nil || ctx.Err() != nil
			if err != nil && (!stopping || !errors.Is(err, context.Canceled)) {
				fail(err)
			}
		})
	}
	group.Wait()

	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	for _, p := range all {
		if p.close == nil {
			continue
		}
		if err := p.close(closing); err != nil {
			fail(fmt.Errorf("ladder: close the publisher: %w", err))
		}
	}
	return first
}

// A Part is a part of a service, for [Run]: a [*Publisher], a [Task], or the result of
// [Consumer.With] or [Server].
type Part interface{ part() part }

type part struct {
	run   func(context.Context) error // nil if the Part was made of nil
	waits bool                        // run begins when all parts are ready
	ready <-chan struct{}             // or nil
	close func(context.Context) error // called after every run has returned; or nil
}

func (p part) part() part { return p }

// runAmong runs the part when its turn has come.
func (p part) runAmong(ctx context.Context, all []part) error {
	if !p.waits {
		return p.run(ctx)
	}
	for _, other := range all {
		if other.ready == nil {
			continue
		}
		select {
		case <-other.ready:
		case <-ctx.Done():
			return nil // the other part says why it is not ready
		}
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	return p.run(ctx)
}

func (p *Publisher) part() part {
	if p == nil {
		return part{}
	}
	ready := make(chan struct{})
	return part{ready: ready, close: p.Close, run: func(ctx context.Context) error {
		err := p.Ping(ctx)
		if err == nil {
			close(ready)
		}
		return err
	}}
}

// With returns the [Part] that runs the consumer with a handler, as [Consumer.Run] does.
func (c *Consumer) With(handler Handler) Part {
	if c == nil || handler == nil {
		return nil
	}
	return part{ready: c.ready, run: func(ctx context.Context) error { return c.Run(ctx, handler) }}
}

// A Task is a [Part] that runs a function, such as the Run method of a timer relay. The function
// must return when its context ends. If it returns nil before that, the other parts continue.
type Task func(ctx context.Context) error

func (t Task) part() part { return part{run: t, waits: true} }

// Server returns the [Part] that runs a web server. It serves HTTPS if the server has a TLSConfig.
// When the service stops, requests have 20 seconds to finish. After that, the server closes their
// connections, and the error wraps [ErrShutdownTimeout].
func Server(server *http.Server) Part {
	if server == nil {
		return nil
	}
	return part{run: func(ctx context.Context) error {
		if err := serve(ctx, server); err != nil {
			return fmt.Errorf("ladder: web server at %q: %w", server.Addr, err)
		}
		return nil
	}}
}

func serve(ctx context.Context, server *http.Server) error {
	serving, stop := context.WithCancel(ctx)
	defer stop()
	ended := make(chan error, 1)
	go func() {
		defer stop()
		if server.TLSConfig != nil {
			ended <- server.ListenAndServeTLS("", "")
		} else {
			ended <- server.ListenAndServe()
		}
	}()
	<-serving.Done()
	shutdown, cancel := context.WithTimeout(context.WithoutCancel(ctx), defaultShutdownTimeout)
	defer cancel()
	err := server.Shutdown(shutdown)
	if errors.Is(err, context.DeadlineExceeded) {
		err = errors.Join(ErrShutdownTimeout, server.Close())
	}
	if failure := <-ended; !errors.Is(failure, http.ErrServerClosed) {
		return failure
	}
	return err
}
