package ledger

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"time"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// These limits are in the documentation of ScanDelayed.
const (
	scanWindow      = 200              // the most messages that a killed scan may duplicate
	scanGracePeriod = 10 * time.Second // the time that a cancelled scan has to end cleanly
)

// scanAndStop runs a scan and a stop, which both end as the event's kind says. It then replays half
// of the stopped messages that are not due yet, and leaves the others to replayOverdue.
func (r *run) scanAndStop(ctx context.Context, e event) error {
	r.scanning.Lock()
	defer r.scanning.Unlock()
	for _, stops := range []bool{false, true} {
		if err := r.insist(ctx, func(ctx context.Context) error { return r.scan(ctx, e, stops) }); err != nil {
			return err
		}
	}
	seen := 0
	return r.replayStopped(ctx, func(m ops.Delayed) bool {
		seen++
		return seen%2 == 0 && time.Until(m.NotBefore) > 0
	})
}

// insist is like retry, but an error does not count as a fault, and so excuses no duplicates.
func (r *run) insist(ctx context.Context, do func(context.Context) error) (err error) {
	testwait.Poll(maxWait, func() bool {
		ctx, cancel := context.WithTimeout(ctx, maxWait)
		defer cancel()
		if err = do(ctx); err != nil {
			r.note("the operator must try again: %v", err)
		}
		return err == nil
	})
	return err
}

// scan fills the highest level, and calls ScanDelayed or StopDelayed. It returns an error unless
// that call has met more than a window of messages, and has ended as planned.
func (r *run) scan(ctx context.Context, e event, stops bool) error {
	if stops { // StopDelayed declares a queue
		r.broker.declaring.RLock()
		defer r.broker.declaring.RUnlock()
	}
	o, proxy, err := r.proxiedOperator(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = proxy.Close() }()
	delay := 2*horizon - upTo(r.random(e.kind, stops), horizon/2) // a scan starts slowly under load
	r.send(ctx, r.bystander.publisher, bystanderName, delay, scanWindow*3/2)

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	seen, chosen := 0, map[string]time.Time{}
	traps, returned := make(chan (<-chan struct{})), make(chan error, 1)
	choose := func(m ops.Delayed) bool {
		seen++
		// Each trap replaces the previous one, so the network stalls at the last copy of a window.
		// The broker then has all other copies, while the operator still waits for a confirmation.
		if seen > scanWindow && e.kind != completeScan && ctx.Err() == nil {
			select {
			case traps <- proxy.StallAt(m.MessageID):
			case <-ctx.Done():
			}
		}
		// The other services wait for their messages, so those are not stopped.
		if !stops || seen%3 == 1 || m.Destination != destination && m.Destination != bystanderName {
			return false
		}
		chosen[m.MessageID] = time.Now()
		return true
	}
	r.scanners.Go(func() {
		defer o.Close()
		var result ops.Result
		var err error
		if stops {
			result, err = o.StopDelayed(ctx, ops.ScanConfig{}, choose)
		} else {
			result, err = o.ScanDelayed(ctx, ops.ScanConfig{}, func(m ops.Delayed) { choose(m) })
		}
		r.note("%s has seen %d messages, chosen %d, and returns %v: %+v", e.kind, seen, len(chosen), err, result)
		returned <- err
	})

	var stalled <-chan struct{}
	var cancelled time.Time
	for {
		select {
		case stalled = <-traps:
		case <-stalled:
			stalled, cancelled = nil, time.Now()
			cancel()
			time.Sleep(latency) // lets the broker store the copies, which is the worst case
			if e.kind == killedScan {
				r.account.update(func(a *account) { a.killedScans++ })
				r.note("the operator is killed")
				return nil // closing the proxy resets all connections for good
			}
			proxy.Pass()
		case err := <-returned:
			if !cancelled.IsZero() && time.Since(cancelled) >= scanGracePeriod {
				r.symptom("the cancelled scan has used up its grace period", err)
			}
			if err != nil && !errors.Is(err, context.Canceled) {
				return err
			}
			r.account.update(func(a *account) { a.beginStops(chosen) })
			if seen <= scanWindow || e.kind != completeScan && err == nil {
				return fmt.Errorf("%s has reached its end after %d messages", e.kind, seen)
			}
			return nil
		}
	}
}

// proxiedOperator returns an operator with its own network. Its lost connections are no faults of
// the run, because killed scans have their own limit of duplicates.
func (r *run) proxiedOperator(ctx context.Context) (*ops.Operator, *brokertest.FaultProxy, error) {
	target, err := url.Parse(r.url)
	if err != nil {
		return nil, nil, err
	}
	proxy, err := brokertest.NewFaultProxy(ctx, target.Host)
	if err != nil {
		return nil, nil, err
	}
	proxy.Traffic() // makes StallAt work for connections that are open already
	target.Host = proxy.Addr()
	connection := fixture.Patient(target.String())
	connection.Heartbeat, connection.Logger = testwait.Limit, slog.New(slog.DiscardHandler)
	o, err := ops.New(ops.Config{Ladder: r.operator.Load().Ladder(), Connection: connection, ManagementURL: r.broker.ManagementURL()})
	if err != nil {
		return nil, nil, errors.Join(err, proxy.Close())
	}
	return o, proxy, nil
}

// replayOverdue replays all stopped messages, after the time at which they would have arrived.
func (r *run) replayOverdue(ctx context.Context) error {
	testwait.Poll(maxWait, func() bool {
		return r.count(func(_ *account, m *record) bool { return m.isStopped() && time.Since(m.due) < unit+latency }) == 0
	})
	return r.replayStopped(ctx, func(ops.Delayed) bool { return true })
}

func (r *run) replayStopped(ctx context.Context, choose func(ops.Delayed) bool) error {
	return r.insist(ctx, func(ctx context.Context) error {
		result, err := r.operator.Load().ReplayStopped(ctx, ops.ReplayStoppedConfig{}, func(m ops.Delayed) bool {
			if !choose(m) {
				return false
			}
			r.account.update(func(a *account) { a.endStop(a.record(m.MessageID)) })
			return true
		})
		r.note("replaying stopped messages returns %+v", result)
		if result.Shared {
			err = errors.Join(err, errors.New("another client has some stopped messages"))
		}
		return errors.Join(append(result.Errors, err)...)
	})
}
