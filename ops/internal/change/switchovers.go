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

	turns chan struct{} // has an element for each switchover that is not waiting

	listing  sync.Mutex   // is held during a listing, and guards its result
	listings atomic.Int64 // how many have begun
	listed   inlets
	unlisted error
}

// mostLoad limits the sum of the queues and their bindings in the switchovers that overlap.
const mostLoad = 256

// An outcome is the end of a switchover.
type outcome struct {
	queue   string
	load    int
	crowded bool // more than broker.AtOnce could overlap when it began
	err     error
}

// Run switches the queues, and returns how many it has begun. After an error or the end of ctx, it
// begins no more. Those that have begun get ten more seconds when ctx ends.
func (all *Switchovers) Run(ctx context.Context, queues []string) (begun int, err error) {
	all.turns = make(chan struct{}, broker.AtOnce)
	first, err := all.list(ctx)
	if err != nil {
		return 0, err
	}
	// Consumers bind no destinations until a switchover has ended.
	finishing, cancel := context.WithCancel(deadline.Detach(ctx))
	defer cancel()
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(10*time.Second, cancel) })
	defer stop()

	waiting, ended := slices.Clone(queues), make(chan outcome, len(queues))
	running, load, done, failed, crowded := 0, 0, 0, 0, true
	for running > 0 || err == nil && len(waiting) > 0 {
		var turn chan<- struct{}
		if err == nil && len(waiting) > 0 && len(ended) == 0 && (running < broker.AtOnce || crowded && load < mostLoad) {
			turn = all.turns
		}
		select {
		case turn <- struct{}{}:
			if err = context.Cause(ctx); err != nil {
				<-all.turns
				continue
			}
			w := &switchover{Switchovers: all, queue: waiting[0], names: entry.Of(all.Ladder.String(), waiting[0]), seen: first}
			o := outcome{queue: w.queue, load: 1 + len(w.toMove()), crowded: crowded}
			waiting, running, load = waiting[1:], running+1, load+o.load
			go func() {
				o.err = w.run(finishing)
				ended <- o
				<-all.turns
			}()
		case o := <-ended:
			running, load = running-1, load-o.load
			switch {
			case o.err == nil:
				done++
				all.Progress(done)
			case o.crowded && lacksRoom(o.err): // each lock is a queue
				waiting, crowded = append(waiting, o.queue), false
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

// lacksRoom tells whether the broker has refused a queue because it allows no more.
func lacksRoom(err error) bool {
	refused, ok := broker.Refusal(err)
	return ok && strings.Contains(refused.Reason, "queue limit")
}

// aside calls f while another switchover has the caller's turn.
func (all *Switchovers) aside(f func()) {
	<-all.turns
	f()
	all.turns <- struct{}{}
}

func (all *Switchovers) sleep(ctx context.Context, d time.Duration) (err error) {
	all.aside(func() { err = await.Sleep(ctx, d) })
	return err
}

// inlets are the bindings of the delivery exchange, by the object that they lead to.
type inlets map[target][]management.Binding

type target struct {
	kind ladder.BindingTarget
	name string
}

// list returns a listing that has begun after the call, so it shows the caller's changes. All
// callers that wait for one listing share the next. They must not change it.
func (all *Switchovers) list(ctx context.Context) (inlets, error) {
	before := all.listings.Load()
	all.listing.Lock()
	defer all.listing.Unlock()
	if all.listings.CompareAndSwap(before, before+1) {
		bindings, err := all.Management.BindingsFrom(ctx, all.VHost, all.Ladder.DeliveryExchange())
		all.listed, all.unlisted = inlets{}, err
		for _, b := range bindings {
			to := target{ladder.BindingTarget(b.DestinationType), b.Destination}
			all.listed[to] = append(all.listed[to], b)
		}
	}
	return all.listed, all.unlisted
}
