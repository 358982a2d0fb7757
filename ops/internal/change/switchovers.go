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

// Switchovers moves the destinations of many queues. A [switchover] waits for most of its time, so
// many overlap, and they share their listings of the delivery exchange.
//
// A consumer waits only ten seconds for a queue that is marked. Switchovers therefore take turns
// for their calls, and only one new switchover stands in line with those that have begun. The slower
// the broker is, the fewer queues are marked at a time.
type Switchovers struct {
	*broker.Client
	On       *session.Session
	Isolate  bool           // the direction
	Progress func(done int) // is called after each queue

	slots chan struct{} // has an element for each switchover that is not waiting

	listMu          sync.Mutex   // is held during a listing, and guards its result
	listingsStarted atomic.Int64 // how many have begun
	lastListing     bindingsByTarget
	listErr         error
}

// maxLoad limits the sum of the queues and their bindings in the switchovers that overlap.
const maxLoad = 256

// An switchResult is the end of a switchover.
type switchResult struct {
	queue           string
	load            int
	highConcurrency bool // more than broker.MaxConcurrency could overlap when it began
	err             error
}

// Run switches the queues, and returns how many it has begun. After an error or the end of ctx, it
// begins no more. Those that have begun get ten more seconds when ctx ends.
func (all *Switchovers) Run(ctx context.Context, queues []string) (begun int, err error) {
	all.slots = make(chan struct{}, broker.MaxConcurrency)
	first, err := all.listBindings(ctx)
	if err != nil {
		return 0, err
	}
	// Consumers bind no destinations until a switchover has ended.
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
			case o.highConcurrency && isQueueLimitError(o.err): // each lock is a queue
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

// isQueueLimitError tells whether the broker has refused a queue because it allows no more.
func isQueueLimitError(err error) bool {
	refused, ok := broker.Refusal(err)
	return ok && strings.Contains(refused.Reason, "queue limit")
}

// withSlotReleased calls f while another switchover has the caller's turn.
func (all *Switchovers) withSlotReleased(f func()) {
	<-all.slots
	f()
	all.slots <- struct{}{}
}

func (all *Switchovers) sleep(ctx context.Context, d time.Duration) (err error) {
	all.withSlotReleased(func() { err = await.Sleep(ctx, d) })
	return err
}

// bindingsByTarget are the bindings of the delivery exchange, by the object that they lead to.
type bindingsByTarget map[target][]management.Binding

type target struct {
	kind ladder.BindingTarget
	name string
}

// listBindings returns a listing that has begun after the call, so it shows the caller's changes. All
// callers that wait for one listing share the next. They must not change it.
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
