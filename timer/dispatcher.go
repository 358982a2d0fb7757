package timer

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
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
	// slots limits the number of claimed messages. Each holds a slot until its outcome is recorded.
	slots    *semaphore.Weighted
	outcomes chan outcome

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
type claimFunc func(ctx context.Context, congested []string) (batch []claimedTimer, rows int, err error)

// A claimedTimer is a timer in the outbox table that this relay has reserved for sending.
type claimedTimer struct {
	ladder.Message
	key        string
	dueMicros  int64 // Unix time, by the database's clock
	headersErr error // set if the stored headers are invalid because someone has edited the row
}

// An outcome is the result of an attempt to send a message.
type outcome struct {
	claimedTimer
	err error
}

// runDispatcher creates a dispatcher, and passes it to step repeatedly until ctx ends.
// runDispatcher returns when all outcomes are recorded.
func (r *Relay) runDispatcher(ctx context.Context, c claimFunc, step func(context.Context, *dispatcher) (time.Duration, error)) {
	d := &dispatcher{Relay: r, claim: c, slots: semaphore.NewWeighted(maxInFlight), outcomes: make(chan outcome, maxInFlight), inFlight: map[string]int{}}
	uncancelled := context.WithoutCancel(ctx)
	go d.recordOutcomes(uncancelled)
	r.loop(ctx, func(ctx context.Context) (time.Duration, error) { return step(ctx, d) })
	// All slots are free once all outcomes are recorded. Acquire cannot fail with this context.
	_ = d.slots.Acquire(uncancelled, maxInFlight)
	close(d.outcomes)
}

// publishOnTime publishes messages at the moment they fall due. It calls untilNext to learn how
// long to sleep, but wakes up after maxWait at the latest to check again.
func (r *Relay) publishOnTime(ctx context.Context, c claimFunc, untilNext stepFunc, maxWait time.Duration) {
	r.runDispatcher(ctx, c, func(ctx context.Context, d *dispatcher) (time.Duration, error) {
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
	r.runDispatcher(ctx, c, func(ctx context.Context, d *dispatcher) (time.Duration, error) {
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
		if err := d.slots.Acquire(ctx, batchSize); err != nil {
			return claimed, took, err
		}
		if err := d.publisher.Ping(ctx); err != nil {
			d.slots.Release(batchSize)
			return claimed, took, err
		}
		begun := time.Now()
		// Cancelling a claim midway could leave claimed timers unsent, so ignore the end of ctx.
		claiming, cancel := context.WithTimeout(context.WithoutCancel(ctx), databaseTimeout)
		batch, rows, err := d.claim(claiming, d.congestedDestinations())
		cancel()
		took = time.Since(begun)
		d.slots.Release(int64(batchSize - len(batch)))
		for _, c := range batch {
			d.addInFlight(c.Destination, 1)
		}
		for _, sequence := range splitIntoSequences(batch) {
			go d.send(context.WithoutCancel(ctx), sequence)
		}
		claimed += rows
		if err != nil || rows < batchSize {
			return claimed, took, err
		}
	}
}

func (r *Relay) newClaimFunc(statement string) claimFunc {
	statement = r.timers.inSchema(statement)
	return func(ctx context.Context, _ []string) (batch []claimedTimer, rows int, err error) {
		conn, err := r.pool.acquire(ctx)
		if err != nil {
			return nil, 0, err
		}
		defer conn.Release()
		var together pgx.Batch // one round trip, and one transaction
		together.Queue(forceIndexScanSQL)
		together.Queue(statement).Query(func(rows pgx.Rows) (err error) {
			batch, err = collectClaimed(rows, nil)
			return err
		})
		if err := conn.SendBatch(ctx, &together).Close(); err != nil {
			return nil, 0, err // the commit can fail after the rows have come
		}
		return batch, len(batch), nil
	}
}

// collectClaimed reads rows that have the columns of messageColumnsSQL.
func collectClaimed(rows pgx.Rows, err error) ([]claimedTimer, error) {
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (claimedTimer, error) {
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

// finalNack is a publish option that returns the first nack as an error, so that the relay retries
// with its own backoff. If one of a destination's queues is full, each quick retry by the publisher
// would put a duplicate into the other queues.
var finalNack = inside.Of(new(ladder.Ladder)).FinalNack()

// send publishes the timers in the given order, and reports each outcome.
func (d *dispatcher) send(ctx context.Context, sequence []claimedTimer) {
	ctx, cancel := context.WithTimeout(ctx, publishTimeout)
	defer cancel()
	if c := sequence[0]; len(sequence) == 1 {
		err := c.headersErr
		if err == nil {
			err = d.publisher.PublishAt(ctx, c.Destination, c.At, c.Publishing, finalNack, toExchanges)
		}
		d.reportOutcome(c, err)
		return
	}
	messages, errs := make([]ladder.Message, len(sequence)), make([]error, len(sequence))
	for i, c := range sequence {
		messages[i] = c.Message
	}
	err := d.publisher.PublishBatch(ctx, messages, finalNack, toExchanges)
	if batch, ok := errors.AsType[*ladder.BatchError](err); ok {
		for _, failed := range batch.Failed {
			errs[failed.Index] = failed.Err
		}
		err = nil // the messages that are not in batch.Failed were confirmed
	}
	for i, c := range sequence {
		d.reportOutcome(c, cmp.Or(err, errs[i]))
	}
}

func (d *dispatcher) reportOutcome(c claimedTimer, err error) {
	if err != nil {
		d.observer.TimerFailed(c.Destination, err)
	} else {
		d.observer.TimerSent(c.Destination, time.Since(c.At))
	}
	if destination := c.Destination; errors.Is(err, ladder.ErrNacked) {
		// Keep counting the message for a while, so that a destination with a full queue stays
		// congested and the schedules of other destinations go first.
		time.AfterFunc(publishTimeout, func() { d.addInFlight(destination, -1) })
	} else {
		d.addInFlight(destination, -1)
	}
	d.outcomes <- outcome{c, err}
}

// recordOutcomes writes outcomes to the database in batches. It deletes confirmed messages from the
// outbox, and schedules another attempt for the others.
func (d *dispatcher) recordOutcomes(ctx context.Context) {
	for first := range d.outcomes {
		time.Sleep(outcomeFlushDelay)
		var sent, failed outcomeColumns
		add := func(o outcome) {
			if o.err == nil {
				sent.add(o)
				return
			}
			if len(failed.ids) == 0 {
				d.logFailure(ctx, o)
			}
			failed.add(o)
		}
		add(first)
		for range len(d.outcomes) {
			add(<-d.outcomes)
		}
		if len(sent.ids) > 0 {
			d.execWithRetry(ctx, deleteSentSQL, sent.destinations, sent.keys, sent.ids)
		}
		if len(failed.ids) > 0 {
			d.execWithRetry(ctx, recordFailedSQL, failed.destinations, failed.keys, failed.ids, failed.errors, failed.maxAttempts)
		}
		d.slots.Release(int64(len(sent.ids) + len(failed.ids)))
	}
}

func (d *dispatcher) logFailure(ctx context.Context, o outcome) {
	details := []any{"destination", o.Destination, "key", o.key, "message_id", o.Publishing.MessageId, "error", o.err}
	if maxAttemptsFor(o.err) == 1 {
		d.logger.ErrorContext(ctx, "timer relay: a timer is unsendable: see `ladder timers list --unsendable`", details...)
		return
	}
	d.logger.WarnContext(ctx, "timer relay: publishing failed, retrying", details...)
}

// outcomeColumns contains outcomes as one array for each column, which is how deleteSentSQL and
// recordFailedSQL take them.
type outcomeColumns struct {
	destinations, keys, ids, errors []string
	maxAttempts                     []int32
}

const maxErrorBytes = 1000

func (c *outcomeColumns) add(o outcome) {
	c.destinations = append(c.destinations, o.Destination)
	c.keys = append(c.keys, o.key)
	c.ids = append(c.ids, o.Publishing.MessageId)
	if o.err != nil {
		text := o.err.Error()
		c.errors = append(c.errors, strings.ToValidUTF8(strings.ReplaceAll(text[:min(len(text), maxErrorBytes)], "\x00", ""), ""))
		c.maxAttempts = append(c.maxAttempts, maxAttemptsFor(o.err))
	}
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

// execWithRetry runs a statement, and retries for up to databaseTimeout. If a statement that
// records outcomes never succeeds, the messages stay in the outbox and are sent again.
func (r *Relay) execWithRetry(ctx context.Context, statement string, columns ...any) {
	ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
	defer cancel()
	r.loop(ctx, func(ctx context.Context) (time.Duration, error) {
		_, err := r.pool.Exec(ctx, r.timers.inSchema(statement), columns...)
		if err == nil {
			cancel()
		}
		return 0, err
	})
}
