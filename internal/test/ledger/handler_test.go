package ledger

import (
	"context"
	"errors"
	"time"

	"github.com/rabbitladder/ladder"
)

// A result is how a call of the handler ends.
type result string

const (
	resultHandled        result = "nil"
	resultError          result = "error"
	resultPermanent      result = "Permanent"
	resultRetryAfter     result = "RetryAfter"
	resultUnavailable    result = "Unavailable"
	resultUnavailableFor result = "UnavailableFor"
	resultInterrupted    result = "interrupted"
)

var errPlanned = errors.New("planned failure")

var handlerErrors = map[result]error{
	resultHandled:        nil,
	resultError:          errPlanned,
	resultPermanent:      ladder.Permanent(errPlanned),
	resultRetryAfter:     ladder.RetryAfter(requestedWait),
	resultUnavailable:    ladder.Unavailable(errPlanned),
	resultUnavailableFor: ladder.UnavailableFor(errPlanned, requestedWait),
	resultInterrupted:    context.Canceled,
}

func (r result) canUseAttempt() bool {
	return r == resultError || r == resultUnavailable || r == resultUnavailableFor
}

func (r result) canKeepAttempt() bool {
	return r != resultHandled && r != resultError && r != resultPermanent
}

func keyOf(d *ladder.Delivery) string {
	key, _ := d.Headers[keyHeader].(string)
	return key
}

// handle is the handler of the work queue.
func (r *run) handle(ctx context.Context, by *replica, d *ladder.Delivery) error {
	c := &call{from: time.Now(), replica: by.name, key: keyOf(d), attempt: d.Attempt}
	var m *record
	r.account.update(func(a *account) {
		m = a.record(d.MessageId)
		m.calls = append(m.calls, c)
		a.note(m.id, "%s begins attempt %d, redelivered %v", by.name, d.Attempt, d.Redelivered)
		a.checkDelivery(m, d)
	})
	if r.has[ignoresContext] {
		ctx = context.WithoutCancel(ctx)
	}
	select {
	case <-time.After(m.work):
	case <-ctx.Done():
	case <-by.exited:
	}
	r.account.update(func(a *account) {
		c.to, c.result = time.Now(), r.decide(ctx, by, m, d.Attempt)
		if c.result == resultHandled {
			m.ends = append(m.ends, endHandled)
		}
		a.note(m.id, "%s ends attempt %d: %s", by.name, d.Attempt, c.result)
	})
	if m.kind == panicking && c.result == resultError {
		panic(errPlanned)
	}
	return handlerErrors[c.result]
}

func (r *run) decide(ctx context.Context, by *replica, m *record, attempt int) result {
	switch {
	case by.hasExited(), errors.Is(ctx.Err(), context.Canceled):
		return resultInterrupted
	case r.throttles.Load() > 0 && m.key != healthyKey, m.throttled && len(m.calls) == 1:
		return resultUnavailableFor
	case r.outages.Load() > 0 && m.key != healthyKey, m.kind == poison:
		return resultUnavailable
	case ctx.Err() != nil, m.kind == broken, (m.kind == flaky || m.kind == panicking) && attempt == 1:
		return resultError
	case m.kind == permanent && len(m.replays) == 0:
		return resultPermanent
	case m.kind == postponed && len(m.calls) < 3:
		return resultRetryAfter
	default:
		return resultHandled
	}
}

// handleNeighbour is the handler of the neighbour's queue.
func (r *run) handleNeighbour(_ context.Context, d *ladder.Delivery) error {
	arrived := time.Now()
	r.account.update(func(a *account) {
		m := a.record(d.MessageId)
		m.atNeighbour++
		a.note(m.id, "reaches the neighbour")
		a.checkDue(m, arrived)
	})
	return nil
}
