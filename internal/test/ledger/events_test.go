package ledger

import (
	"context"
	"errors"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

// actions has the code of each event. An action ends its own fault before it returns.
var actions = map[feature]func(*run, context.Context, event) error{
	killReplica:    (*run).killReplica,
	cutNetwork:     (*run).cutNetwork,
	stallNetwork:   (*run).stallNetwork,
	outage:         (*run).outage,
	throttle:       (*run).throttle,
	restartReplica: (*run).restartReplica,
	addReplica:     (*run).addReplica,
	pause:          (*run).pause,
	timedPause:     (*run).timedPause,
	isolate:        (*run).isolate,
	replayFailed:   (*run).replayFailed,
	dropFailed:     (*run).dropFailed,
	realign:        (*run).realign,
	migrate:        (*run).migrate,
	completeScan:   (*run).scanAndStop,
	cancelledScan:  (*run).scanAndStop,
	killedScan:     (*run).scanAndStop,
	visit:          (*run).visit,
	purge:          (*run).purge,
	deleteService:  (*run).deleteService,
	fillService:    (*run).fillService,
}

// deploy gives do the only access to the replicas, of which there is at least one.
func (r *run) deploy(do func() error) error {
	r.deploying.Lock()
	defer r.deploying.Unlock()
	if len(r.replicas) == 0 {
		return errors.New("no replica is left")
	}
	return do()
}

func (r *run) restartReplica(ctx context.Context, _ event) error {
	return r.deploy(func() error {
		r.stopOldest()
		return r.startReplica(ctx)
	})
}

func (r *run) addReplica(ctx context.Context, e event) error {
	return r.deploy(func() error {
		err := r.startReplica(ctx)
		if err == nil && e.undo {
			r.stopOldest()
		}
		return err
	})
}

func (r *run) pause(ctx context.Context, e event) error {
	r.pausing.Lock()
	defer r.pausing.Unlock()
	o := r.operator.Load()
	if err := r.declare(ctx, "pausing", func(ctx context.Context) error { return o.Pause(ctx, workQueue) }); err != nil {
		return err
	}
	r.stayPaused(e.lasts)
	return r.retry(ctx, "resuming", func(ctx context.Context) error { return o.Resume(ctx, workQueue) })
}

func (r *run) timedPause(ctx context.Context, e event) error {
	r.pausing.Lock()
	defer r.pausing.Unlock()
	o := r.operator.Load()
	if err := r.declare(ctx, "pausing", func(ctx context.Context) error { return o.PauseFor(ctx, workQueue, e.lasts) }); err != nil {
		return err
	}
	r.stayPaused(e.lasts)
	return nil
}

func (r *run) stayPaused(d time.Duration) {
	certain := span{time.Now(), time.Now().Add(d - time.Second)} // a timed pause has begun already
	r.account.update(func(a *account) { a.pauses = append(a.pauses, certain) })
	time.Sleep(d)
}

func (r *run) isolate(ctx context.Context, e event) error {
	r.isolating.Lock()
	defer r.isolating.Unlock()
	r.broker.declaring.RLock()
	defer r.broker.declaring.RUnlock()
	r.operate(ctx, "isolating", func(ctx context.Context, o *ops.Operator) (any, error) {
		return o.Isolate(ctx, ops.IsolateConfig{Queues: []string{workQueue}, Undo: e.undo})
	})
	return nil
}

func (r *run) replayFailed(ctx context.Context, _ event) error {
	choose := r.chooseAll("replayed", func(m *record) { m.replays = append(m.replays, time.Now()) })
	r.operate(ctx, "replaying", func(ctx context.Context, o *ops.Operator) (any, error) { return o.ReplayFailed(ctx, workQueue, choose) })
	return nil
}

func (r *run) dropFailed(ctx context.Context, _ event) error {
	choose := r.chooseAll("dropped", func(m *record) { m.ends = append(m.ends, endDropped) })
	r.operate(ctx, "dropping", func(ctx context.Context, o *ops.Operator) (any, error) {
		return o.DropFailed(ctx, workQueue, "test", choose)
	})
	return nil
}

// chooseAll returns a filter that checks, marks and accepts each failed message.
func (r *run) chooseAll(verb string, mark func(*record)) func(*ladder.Delivery) bool {
	return func(d *ladder.Delivery) bool {
		r.account.update(func(a *account) {
			m := a.record(d.MessageId)
			a.note(m.id, "is %s", verb)
			a.checkFailure(m, d.Failure)
			mark(m)
		})
		return true
	}
}

func (r *run) realign(ctx context.Context, _ event) error {
	r.scanning.RLock() // a scan refuses to run beside another reader
	defer r.scanning.RUnlock()
	r.operate(ctx, "realigning", func(ctx context.Context, o *ops.Operator) (any, error) { return o.Realign(ctx, nil) })
	return nil
}

// migrate takes the steps of `ladder migrate`, but does not remove the old ladder.
func (r *run) migrate(ctx context.Context, _ event) error {
	r.pausing.Lock()
	defer r.pausing.Unlock()
	r.isolating.Lock()
	defer r.isolating.Unlock()
	old := r.operator.Load()
	defer old.Close()
	err := r.deploy(func() error {
		if err := r.useLadder(ctx, "new"); err != nil {
			return err
		}
		for range len(r.replicas) {
			if err := r.startReplica(ctx); err != nil {
				return err
			}
			r.stopOldest()
		}
		return r.replacePublisher(ctx)
	})
	if err != nil {
		return err
	}
	r.operate(ctx, "moving", func(ctx context.Context, o *ops.Operator) (any, error) { return old.Move(ctx, o, nil) })
	if r.has[journal] {
		r.operate(ctx, "copying the journal", func(ctx context.Context, o *ops.Operator) (any, error) { return old.CopyJournal(ctx, o) })
	}
	return nil
}

// operate runs an operation on the current ladder, and notes its result. The operation may be
// refused or interrupted, as long as it loses no message.
func (r *run) operate(ctx context.Context, step string, do func(context.Context, *ops.Operator) (any, error)) {
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	result, err := do(ctx, r.operator.Load())
	r.note("%s returns %+v", step, result)
	if err != nil {
		r.account.update(func(a *account) {
			a.note("", "%s fails: %v", step, err)
			a.endFault(a.beginFault()) // it can have repeated messages
		})
	}
}
