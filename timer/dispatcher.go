package timer

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	amqp "github.com/rabbitmq/amqp091-go"
	"golang.org/x/sync/semaphore"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
)

// A dispatcher claims due messages with one claimFunc, publishes them, and records the outcomes. A
// relay runs several dispatchers, so that new timers do not wait behind a backlog or retries.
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

	// Both contexts outlast the order to stop. The first ends sooner, to leave time for confirms.
	writing, finishing context.Context

	mu sync.Mutex
	// inFlight counts, by destination, the messages that await a confirm or were recently nacked.
	inFlight map[string]int
}

func (d *dispatcher) addInFlight(destination string, change int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.inFlight[destination] += change; d.inFlight[destination] == 0 {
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

// A claimFunc reserves up to batchSize due timers or schedules for this relay. It returns their
// messages, and the number of reserved rows. There can be fewer messages than rows, because
// Recurring.SkipLate drops late messages. A claimFunc may skip the rows of congested destinations.
// It calls gotRow for each message, which restarts the timeout of ctx.
type claimFunc func(ctx context.Context, d *dispatcher, gotRow func()) (batch []claimedTimer, rows int, err error)

// A claimedTimer is a timer in the outbox table that this relay has reserved for sending.
type claimedTimer struct {
	ladder.Message
	key        string
	dueMicros  int64 // Unix time, by the database's clock
	headersErr error // set if the stored headers are invalid because someone has edited the row
}

// An outcome is the result of an attempt to send a sequence of messages.
type outcome struct {
	groups   []groupOutcome
	recorded func()
}

// A groupOutcome is the part of an outcome for one group, or for a timer that is in no group. Groups
// share a sequence only for writing. Each fails, or is given back, on its own.
type groupOutcome struct {
	timers   []claimedTimer
	errs     []error // for each timer
	giveBack bool    // the messages with an error have not failed, but their turn has not come
}

func newGroupOutcome(timers []claimedTimer, errs []error) groupOutcome {
	first := cmp.Or(errs...)
	outOfTime := errors.Is(first, inside.Of(largestLadder).ErrBacklog()) || errors.Is(first, context.Canceled)
	return groupOutcome{timers: timers, errs: errs, giveBack: outOfTime && ladder.SafeToRetry(first)}
}

// runDispatcher creates a dispatcher, and passes it to step repeatedly until ctx ends.
// runDispatcher returns when all outcomes are recorded.
func (r *Relay) runDispatcher(ctx context.Context, c claimFunc, budget *byteBudget, step func(context.Context, *dispatcher) (time.Duration, error)) {
	d := &dispatcher{
		Relay:    r,
		claim:    c,
		slots:    semaphore.NewWeighted(maxInFlight),
		budget:   budget,
		outcomes: make(chan outcome, maxInFlight),
		inFlight: map[string]int{},
	}
	d.writing, d.finishing = outlast(ctx, publishTimeout/2), outlast(ctx, publishTimeout)
	recording := outlast(ctx, publishTimeout+databaseTimeout)
	go func() {
		defer close(d.outcomes)
		r.loop(ctx, func(ctx context.Context) (time.Duration, error) { return step(ctx, d) })
		d.senders.Wait()
	}()
	for renew := time.Tick(renewInterval); ; {
		select {
		case <-renew:
			d.renewLeases(d.writing) //nolint:contextcheck // it is derived from ctx
		case first, open := <-d.outcomes:
			if !open {
				return
			}
			d.recordOutcomes(recording, d.collectOutcomes(first))
		}
	}
}

// outlast returns a context that ends the given time after ctx.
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
		return min(max(lockedRetryDelay, 4*took), maxWait) + rand.N(lockedRetryDelay), err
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
		return min(max(pollInterval, 10*took), slowPollInterval), err
	})
}

// publishDue claims and sends timers until a claim returns less than a full batch. The results are
// the number of claimed rows and the duration of the last claim. During an outage of the broker,
// publishDue claims nothing, because a claimed timer can no longer be cancelled.
func (d *dispatcher) publishDue(ctx context.Context) (claimed int, took time.Duration, err error) {
	for {
		if err := d.budget.wait(ctx); err != nil {
			return claimed, took, err
		}
		if err := d.slots.Acquire(ctx, batchSize); err != nil {
			return claimed, took, err
		}
		if err := d.publisher.Ping(ctx); err != nil {
			d.slots.Release(batchSize)
			return claimed, took, err
		}
		begun := time.Now()
		// A cancelled claim can leave timers unsent until their leases end, so it may outlast ctx.
		claiming, cancel := context.WithCancel(d.writing)
		silence := time.AfterFunc(databaseTimeout, cancel)
		batch, rows, err := d.claim(claiming, d, func() { silence.Reset(databaseTimeout) }) //nolint:contextcheck // see above
		cancel()
		if !silence.Stop() && err != nil {
			err = fmt.Errorf("no answer from the database for %v: %w", databaseTimeout, err)
		}
		took = time.Since(begun)
		d.slots.Release(int64(batchSize - len(batch)))
		d.startSending(batch) //nolint:contextcheck // sending outlasts ctx too
		claimed += rows
		if err != nil || rows < batchSize {
			return claimed, took, err
		}
	}
}

func (r *Relay) newClaimFunc(statement string) claimFunc {
	statement, renew := r.timers.inSchema(statement), r.timers.inSchema(renewSlowClaimSQL)
	return func(ctx context.Context, _ *dispatcher, gotRow func()) (batch []claimedTimer, rows int, err error) {
		err = r.pool.withIndexScans(ctx, func(b *pgx.Batch) {
			b.Queue(statement).Query(func(rows pgx.Rows) (err error) {
				batch, err = collectClaimed(rows, gotRow)
				return err
			})
			b.Queue(renew)
		})
		if err != nil {
			return nil, 0, err // the commit can fail after the rows have come
		}
		return batch, len(batch), nil
	}
}

// collectClaimed reads rows that have the columns of messageColumnsSQL.
func collectClaimed(rows pgx.Rows, gotRow func()) ([]claimedTimer, error) {
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (claimedTimer, error) {
		gotRow()
		var (
			destination, key, id, contentType string
			object, body                      []byte
			due, late                         int64
		)
		err := row.Scan(&destination, &key, &id, &contentType, &object, &body, &due, &late)
		var headers map[string]string
		var invalid error
		if err := json.Unmarshal(object, &headers); err != nil {
			invalid = &ladder.PublishError{Err: fmt.Errorf("%w: the headers must be a JSON object of strings: %w", ladder.ErrInvalidMessage, err)}
		}
		table := make(amqp.Table, len(headers))
		for name, value := range headers {
			table[name] = value
		}
		return claimedTimer{ladder.Message{
			Destination: destination, At: time.Now().Add(-time.Duration(late) * time.Microsecond),
			Publishing: amqp.Publishing{MessageId: id, ContentType: contentType, Headers: table, Body: body},
		}, key, due, invalid}, err
	})
}

// startSending sends a batch in the background. After publishTimeout, the batch frees its remaining
// slots, to make room for other timers.
func (d *dispatcher) startSending(batch []claimedTimer) {
	if len(batch) == 0 {
		return
	}
	for _, c := range batch {
		d.addInFlight(c.Destination, 1)
	}
	freeSlots := releaseWithin(publishTimeout, int64(len(batch)), d.slots.Release)
	freeBytes := d.budget.take(sizeOf(batch))
	for _, sequence := range splitIntoSequences(batch) {
		size := sizeOf(sequence)
		free := func() {
			freeSlots(int64(len(sequence)))
			freeBytes(size)
		}
		d.senders.Go(func() { d.send(sequence, free) })
	}
}

// send publishes a sequence, and reports the outcome. After publishTimeout, it writes no more. It
// still waits for the confirms of its written messages, which another attempt would duplicate, and
// then gives back the others. free is called when the outcome is recorded.
func (d *dispatcher) send(sequence []claimedTimer, free func()) {
	var rows rowKeys
	for _, c := range sequence {
		rows.add(c.Destination, c.key, c.Publishing.MessageId)
	}
	d.leases.Store(&rows, nil)
	errs := d.publish(sequence)
	var groups []groupOutcome
	for start, end := range groupBounds(sequence) {
		group := newGroupOutcome(sequence[start:end], errs[start:end])
		d.report(group)
		groups = append(groups, group)
	}
	recorded := func() {
		d.leases.Delete(&rows)
		free()
	}
	d.outcomes <- outcome{groups: groups, recorded: recorded}
}

// report tells the observer about a group's messages, and stops counting them as in flight.
func (d *dispatcher) report(group groupOutcome) {
	for i, c := range group.timers {
		err := group.errs[i]
		if err == nil {
			d.observer.TimerSent(c.Destination, time.Since(c.At))
		} else if !group.giveBack {
			d.observer.TimerFailed(c.Destination, err)
		}
		if destination := c.Destination; errors.Is(err, ladder.ErrNacked) {
			// Keep counting the message for a while, so that a destination with a full queue stays
			// congested and the schedules of other destinations go first.
			time.AfterFunc(publishTimeout, func() { d.addInFlight(destination, -1) })
		} else {
			d.addInFlight(destination, -1)
		}
	}
}

// publish sends the timers in the given order, and returns an error or nil for each. The first nack
// is an error, so that the relay retries with its own backoff. If one of a destination's queues is
// full, each quick retry by the publisher would put a duplicate into the other queues.
func (d *dispatcher) publish(sequence []claimedTimer) []error {
	if err := sequence[0].headersErr; err != nil {
		return []error{err} // such a timer is alone in its sequence
	}
	ctx, cancel := context.WithTimeout(d.writing, publishTimeout)
	defer cancel()
	messages := make([]ladder.Message, len(sequence))
	for i, c := range sequence {
		messages[i] = c.Message
	}
	err := d.publisher.PublishBatch(ctx, messages, toExchanges, inside.Of(largestLadder).ForRelay(d.finishing.Done()))
	errs := slices.Repeat([]error{err}, len(sequence))
	if batch, ok := errors.AsType[*ladder.BatchError](err); ok {
		clear(errs) // the messages that are not in batch.Failed were confirmed
		for _, failed := range batch.Failed {
			errs[failed.Index] = failed.Err
		}
	}
	return errs
}

// collectOutcomes waits for further outcomes, so that one statement can record them all. It stops
// waiting at batchSize outcomes, because their slots are enough for the next claim.
func (d *dispatcher) collectOutcomes(first outcome) []outcome {
	outcomes := []outcome{first}
	flush := time.After(outcomeFlushDelay)
	for len(outcomes) < batchSize || len(d.outcomes) > 0 {
		select {
		case next, open := <-d.outcomes:
			if !open {
				return outcomes
			}
			outcomes = append(outcomes, next)
		case <-flush:
			return outcomes
		}
	}
	return outcomes
}

// recordOutcomes writes a batch of outcomes to the database. It deletes confirmed messages from the
// outbox, and schedules another attempt for the others.
func (d *dispatcher) recordOutcomes(ctx context.Context, outcomes []outcome) {
	var groups []groupOutcome
	for _, o := range outcomes {
		groups = append(groups, o.groups...)
	}
	var sent rowKeys
	var unsent unsentColumns
	var logOnce sync.Once
	for _, group := range groups {
		jitter := rand.Float64()
		for i, c := range group.timers {
			switch err := group.errs[i]; {
			case err == nil:
				sent.add(c.Destination, c.key, c.Publishing.MessageId)
			case group.giveBack:
				unsent.add(c, "", math.MaxInt32, jitter)
			default:
				logOnce.Do(func() { d.logFailure(ctx, c, err) })
				if !ladder.SafeToRetry(err) { // only unwritten messages remain a group
					jitter = rand.Float64()
				}
				unsent.add(c, err.Error(), maxAttemptsFor(err), jitter)
			}
		}
	}
	if err := d.changeLeased(ctx, deleteSentSQL, sent); err != nil {
		d.logger.WarnContext(ctx, "timer relay: could not delete sent messages, so they may be sent again", "messages", len(sent.ids), "error", err)
	}
	if err := d.changeLeased(ctx, recordUnsentSQL, unsent.rowKeys, unsent.errors, unsent.maxAttempts, unsent.jitters); err != nil {
		d.logger.WarnContext(ctx, "timer relay: could not record unsent messages, so they wait for up to 30 s", "messages", len(unsent.ids), "error", err)
	}
	for _, o := range outcomes {
		o.recorded()
	}
}

func (d *dispatcher) logFailure(ctx context.Context, c claimedTimer, err error) {
	details := []any{"destination", c.Destination, "key", c.key, "message_id", c.Publishing.MessageId, "error", err}
	if maxAttemptsFor(err) == 1 {
		d.logger.ErrorContext(ctx, "timer relay: a timer is unsendable: see `ladder timers list --unsendable`", details...)
		return
	}
	d.logger.WarnContext(ctx, "timer relay: publishing failed, retrying", details...)
}

// unsentColumns has the arguments of recordUnsentSQL.
type unsentColumns struct {
	rowKeys
	errors      []string
	maxAttempts []int32
	jitters     []float64
}

const maxErrorBytes = 1000

func (u *unsentColumns) add(c claimedTimer, reason string, maxAttempts int32, jitter float64) {
	u.rowKeys.add(c.Destination, c.key, c.Publishing.MessageId)
	u.errors = append(u.errors, strings.ToValidUTF8(strings.ReplaceAll(reason[:min(len(reason), maxErrorBytes)], "\x00", ""), ""))
	u.maxAttempts, u.jitters = append(u.maxAttempts, maxAttempts), append(u.jitters, jitter)
}

// maxAttemptsFor returns how many attempts a message gets in total if it fails with err.
func maxAttemptsFor(err error) int32 {
	const attemptsInAnHour = 13 // with backoff, these attempts take 34 to 68 minutes
	switch {
	case !errors.Is(err, ladder.ErrMessageTooLarge) && !errors.Is(err, ladder.ErrInvalidMessage) && !errors.Is(err, ladder.ErrInvalidDestination):
		return math.MaxInt32 // outages, full queues and missing permissions are temporary
	case ladder.SafeToRetry(err):
		return 1
	}
	return attemptsInAnHour // the broker closed the connection, but perhaps not because of this message
}
