package timer

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
)

// A dispatcher begins no claim after its relay is told to stop. Work in progress continues until
// these cutoffs, which count from the order to stop.
const (
	// writeCutoff ends claims, lease renewals, and the writing of messages to the broker.
	writeCutoff = publishTimeout / 2
	// confirmCutoff ends the wait for the confirms of written messages.
	confirmCutoff = publishTimeout
	// recordCutoff ends the recording of outcomes.
	recordCutoff = confirmCutoff + databaseTimeout
)

// A dispatcher claims due messages with one claimFunc, publishes them, and records the outcomes. A
// relay runs several dispatchers, so that new timers do not wait behind a backlog or retries.
//
// One goroutine claims batches (claim.go), and starts a sender for each sequence of a batch
// (send.go). The senders pass their outcomes to one goroutine that records them (record.go).
// outbox.go shows what each step does to a row.
type dispatcher struct {
	*Relay
	claim claimFunc
	// slots limits how much is claimed. A message holds a slot until its outcome is recorded,
	// or until it has waited for the broker for publishTimeout.
	slots    *semaphore.Weighted
	budget   *byteBudget
	outcomes chan outcome
	senders  sync.WaitGroup
	leases   sync.Map // the keys are the *rowKeys that renewLeases covers

	untilWriteCutoff   context.Context
	untilConfirmCutoff context.Context

	mu sync.Mutex
	// inFlight counts, by destination, the messages that await a confirm or were recently nacked.
	inFlight map[string]int
}

func (d *dispatcher) addInFlight(destination string, change int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.inFlight[destination] += change
	if d.inFlight[destination] == 0 {
		delete(d.inFlight, destination)
	}
}

// congestedDestinations returns the destinations with at least maxInFlight/2 messages in flight.
// The relay stops claiming recurring schedules for these destinations, because one full queue could
// otherwise use up all slots. The last claim can exceed the threshold by one batch, so the
// schedules of one destination use at most three quarters of the slots.
func (d *dispatcher) congestedDestinations() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	destinations := []string{}
	for destination, n := range d.inFlight {
		if n >= maxInFlight/2 {
			destinations = append(destinations, destination)
		}
	}
	return destinations
}

// runDispatcher creates a dispatcher, and passes it to step repeatedly until the relay is told to
// stop. runDispatcher returns when all outcomes are recorded.
func (r *Relay) runDispatcher(untilStop context.Context, c claimFunc, budget *byteBudget, step func(context.Context, *dispatcher) (time.Duration, error)) {
	d := &dispatcher{
		Relay:    r,
		claim:    c,
		slots:    semaphore.NewWeighted(maxInFlight),
		budget:   budget,
		outcomes: make(chan outcome, maxInFlight),
		inFlight: map[string]int{},

		untilWriteCutoff:   outlast(untilStop, writeCutoff),
		untilConfirmCutoff: outlast(untilStop, confirmCutoff),
	}
	untilRecordCutoff := outlast(untilStop, recordCutoff)
	go func() {
		defer close(d.outcomes)
		r.loop(untilStop, func(ctx context.Context) (time.Duration, error) { return step(ctx, d) })
		d.senders.Wait()
	}()
	d.recordAndRenew(untilRecordCutoff)
}

// outlast returns a context that is cancelled the given time after ctx has ended.
func outlast(ctx context.Context, by time.Duration) context.Context {
	longer, cancel := context.WithCancel(context.WithoutCancel(ctx))
	context.AfterFunc(ctx, func() { time.AfterFunc(by, cancel) })
	return longer
}

// publishOnTime publishes messages at the moment they fall due. It calls untilNext to learn how
// long to sleep, but wakes up after maxWait at the latest to check again.
func (r *Relay) publishOnTime(ctx context.Context, c claimFunc, untilNext stepFunc, maxWait time.Duration) {
	r.runDispatcher(ctx, c, newByteBudget(maxPunctualWait), func(ctx context.Context, d *dispatcher) (time.Duration, error) {
		wait, err := untilNext(ctx)
		if err != nil || wait > 0 {
			return min(wait, maxWait), err
		}
		claimed, took, err := d.publishDue(ctx)
		if claimed > 0 {
			return 0, err
		}
		// Each due row is locked by another transaction or has a congested destination. Skipping
		// many rows is expensive, so the longer the claim took, the longer the relay waits.
		wait = max(lockedRetryDelay, 4*took)
		jitter := rand.N(lockedRetryDelay)
		return min(wait, maxWait) + jitter, err
	})
}

// publishBacklog polls for timers that publishOnTime does not see, and publishes them. Those timers
// either need another attempt, or are over ten seconds late, for example after an outage.
func (r *Relay) publishBacklog(ctx context.Context, c claimFunc) {
	r.runDispatcher(ctx, c, newByteBudget(publishTimeout), func(ctx context.Context, d *dispatcher) (time.Duration, error) {
		claimed, took, err := d.publishDue(ctx)
		if claimed > 0 {
			// More timers can be due even if the batch was not full, because a claim stops early
			// rather than split the messages that one transaction has stored.
			return 0, err
		}
		// Poll less often while claims are slow, to reduce the load on the database. Claims get
		// slow when a long transaction keeps PostgreSQL from removing dead rows.
		wait := max(pollInterval, 10*took)
		return min(wait, slowPollInterval), err
	})
}
