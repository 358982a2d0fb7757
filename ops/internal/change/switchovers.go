package change

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// Switchovers runs a [switchover] for each of many queues, which moves the queue's bindings to or
// from its entry queue. A switchover mostly sleeps, so many run concurrently, and they share
// requests for the bindings of the delivery exchange.
//
// A consumer waits only ten seconds for its queue's switchover, so each must finish quickly. A
// semaphore therefore limits the calls to the broker, and only one new switchover at a time
// competes for it with the running ones. The slower the broker is, the fewer switchovers run at
// once.
type Switchovers struct {
	*broker.Client
	On       *session.Session
	Isolate  bool           // true moves bindings to the entry queues, false moves them back
	Progress func(done int) // is called after each queue

	slots chan struct{} // semaphore; a switchover releases its slot while it sleeps or lists bindings

	listMu          sync.Mutex // is held during a request, and guards lastListing and listErr
	listingsStarted atomic.Int64
	lastListing     bindingsByTarget
	listErr         error
}

// maxLoad limits the total load of the running switchovers. The load of a switchover is 1 plus the
// number of bindings that it moves.
const maxLoad = 256

type switchResult struct {
	queue           string
	load            int
	highConcurrency bool // more than broker.MaxConcurrency switchovers were allowed when this one began
	err             error
}

// Run switches the queues, and returns how many switchovers it has started. It starts no more after
// an error or the end of ctx. Running switchovers get ten more seconds when ctx ends.
func (all *Switchovers) Run(ctx context.Context, queues []string) (begun int, err error) {
	all.slots = make(chan struct{}, broker.MaxConcurrency)
	first, err := all.listBindings(ctx)
	if err != nil {
		return 0, err
	}
	// Let running switchovers outlive ctx, because an unfinished one keeps consumers from binding.
	finishing, cancel := context.WithCancel(deadline.Detach(ctx))
	defer cancel()
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(10*time.Second, cancel) })
	defer stop()

	waiting, ended := slices.Clone(queues), make(chan switchResult, len(queues))
	running, load, done, failed, highConcurrency := 0, 0, 0, 0, true
	for running > 0 || err == nil && len(waiting) > 0 {
		var slot chan<- struct{}
		if err == nil && len(waiting) > 0 && len(ended) == 0 && (running < broker.MaxConcurrency || highConcurrency && load < maxLoad) {
			slot = all.slots
		}
		select {
		case slot <- struct{}{}:
			if err = context.Cause(ctx); err != nil {
				<-all.slots
				continue
			}
			w := &switchover{Switchovers: all, queue: waiting[0], names: entry.Of(all.Ladder.String(), waiting[0]), bindings: first}
			o := switchResult{queue: w.queue, load: 1 + len(w.bindingsToMove()), highConcurrency: highConcurrency}
			waiting, running, load = waiting[1:], running+1, load+o.load
			go func() {
				o.err = w.run(finishing)
				ended <- o
				<-all.slots
			}()
		case o := <-ended:
			running, load = running-1, load-o.load
			switch {
			case o.err == nil:
				done++
				all.Progress(done)
			case o.highConcurrency && isQueueLimitError(o.err): // each switchover declares a lock queue, so retry with fewer at once
				waiting, highConcurrency = append(waiting, o.queue), false
			default:
				err, failed = cmp.Or(err, o.err), failed+1
			}
		}
	}
	if failed > 1 {
		err = fmt.Errorf("%w; %d other queues are unfinished too: run the same command again", err, failed-1)
	}
	return len(queues) - len(waiting), err
}

func isQueueLimitError(err error) bool {
	refused, ok := broker.Refusal(err)
	return ok && strings.Contains(refused.Reason, "queue limit")
}

func (all *Switchovers) withSlotReleased(f func()) {
	<-all.slots
	f()
	all.slots <- struct{}{}
}

func (all *Switchovers) sleep(ctx context.Context, d time.Duration) (err error) {
	all.withSlotReleased(func() { err = await.Sleep(ctx, d) })
	return err
}

type bindingsByTarget map[target][]management.Binding

type target struct {
	kind ladder.BindingTarget
	name string
}

// listBindings returns the bindings of the delivery exchange. The result is from a request that
// started after the call, so it includes the caller's changes. Callers that arrive during one
// request share the result of the next, and must not modify it.
func (all *Switchovers) listBindings(ctx context.Context) (bindingsByTarget, error) {
	before := all.listingsStarted.Load()
	all.listMu.Lock()
	defer all.listMu.Unlock()
	if all.listingsStarted.CompareAndSwap(before, before+1) {
		bindings, err := all.Management.BindingsFrom(ctx, all.VHost, all.Ladder.DeliveryExchange())
		all.lastListing, all.listErr = bindingsByTarget{}, err
		for _, b := range bindings {
			to := target{ladder.BindingTarget(b.DestinationType), b.Destination}
			all.lastListing[to] = append(all.lastListing[to], b)
		}
	}
	return all.lastListing, all.listErr
}
