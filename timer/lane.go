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

// A lane publishes the messages of one claim.
type lane struct {
	*Relay
	claim    claim
	room     *semaphore.Weighted // a message takes one from its claim until its outcome is recorded
	outcomes chan outcome

	mu     sync.Mutex
	flying map[string]int // messages without an outcome or just refused, by destination
}

func (l *lane) count(destination string, change int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.flying[destination] += change; l.flying[destination] == 0 {
		delete(l.flying, destination)
	}
}

// crowded returns the destinations that take half of the lane's room. A full queue would take all.
// With one more batch, the runs of one destination take at most three quarters.
func (l *lane) crowded() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	destinations := []string{}
	for destination, n := range l.flying {
		if n >= room/2 {
			destinations = append(destinations, destination)
		}
	}
	return destinations
}

// A claim takes up to batchSize rows, and returns their messages. A row can be without a message.
// A claim may skip the rows of crowded destinations.
type claim func(ctx context.Context, crowded []string) (batch []claimedTimer, rows int, err error)

// A claimedTimer is in the outbox, and only this relay sends it.
type claimedTimer struct {
	ladder.Message
	key     string
	due     int64 // in microseconds, by the database's clock
	invalid error // of a row that was edited by hand
}

// An outcome is the result of an attempt to send a message.
type outcome struct {
	claimedTimer
	err error
}

// publish runs a lane until ctx ends and all outcomes are recorded.
func (r *Relay) publish(ctx context.Context, c claim, do func(context.Context, *lane) (time.Duration, error)) {
	l := &lane{Relay: r, claim: c, room: semaphore.NewWeighted(room), outcomes: make(chan outcome, room), flying: map[string]int{}}
	uncancelled := context.WithoutCancel(ctx)
	go l.record(uncancelled)
	r.loop(ctx, func(ctx context.Context) (time.Duration, error) { return do(ctx, l) })
	_ = l.room.Acquire(uncancelled, room) // waits for all outcomes; fails only if the context ends
	close(l.outcomes)
}

// follow publishes messages at the moment they fall due. It asks untilNext for that moment, and
// asks again after the longest wait.
func (r *Relay) follow(ctx context.Context, c claim, untilNext step, longest time.Duration) {
	r.publish(ctx, c, func(ctx context.Context, l *lane) (time.Duration, error) {
		wait, err := untilNext(ctx)
		if err != nil || wait > 0 {
			return min(wait, longest), err
		}
		claimed, took, err := l.publishDue(ctx)
		if claimed > 0 {
			return 0, err
		}
		return min(max(lockedWait, 4*took), longest) + rand.N(lockedWait), err // skipping many rows is slow
	})
}

// sweep publishes the timers that follow does not see: those that have been due for ten seconds,
// for example after an outage, and those that need another attempt.
func (r *Relay) sweep(ctx context.Context, c claim) {
	r.publish(ctx, c, func(ctx context.Context, l *lane) (time.Duration, error) {
		claimed, took, err := l.publishDue(ctx)
		if claimed > 0 {
			return 0, err // a batch that ends before a group is not full, although more is due
		}
		// A claim can be slow while a transaction stays open. Wait longer then, to spare the database.
		return min(max(sweepWait, 10*took), slowSweepWait), err
	})
}

// publishDue claims and sends timers, until fewer than a batch are left. It returns the number of
// claimed timers and the duration of the last claim. It claims nothing during an outage of the
// broker, so that timers can still be cancelled.
func (l *lane) publishDue(ctx context.Context) (claimed int, took time.Duration, err error) {
	for {
		if err := l.room.Acquire(ctx, batchSize); err != nil {
			return claimed, took, err
		}
		if err := l.publisher.Ping(ctx); err != nil {
			l.room.Release(batchSize)
			return claimed, took, err
		}
		begun := time.Now()
		// The end of ctx must not end a claim, which could leave claimed timers unsent.
		claiming, cancel := context.WithTimeout(context.WithoutCancel(ctx), databaseTimeout)
		batch, rows, err := l.claim(claiming, l.crowded())
		cancel()
		took = time.Since(begun)
		l.room.Release(int64(batchSize - len(batch)))
		for _, c := range batch {
			l.count(c.Destination, 1)
		}
		for _, sequence := range inOrder(batch) {
			go l.send(context.WithoutCancel(ctx), sequence)
		}
		claimed += rows
		if err != nil || rows < batchSize {
			return claimed, took, err
		}
	}
}

// claimBy returns a claim that is one statement.
func (r *Relay) claimBy(statement string) claim {
	statement = r.timers.sql(statement)
	return func(ctx context.Context, _ []string) (batch []claimedTimer, rows int, err error) {
		conn, err := r.pool.acquire(ctx)
		if err != nil {
			return nil, 0, err
		}
		defer conn.Release()
		var together pgx.Batch // one round trip, and one transaction
		together.Queue(indexOnlySQL)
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

// collectClaimed reads the rows of claimedSQL.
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

// finalNack makes a publish fail at the first nack, so that failedSQL schedules the next attempt.
// Each attempt gives a copy to the other queues of the destination.
var finalNack = inside.Of(new(ladder.Ladder)).FinalNack()

// send publishes one of the sequences of inOrder.
func (l *lane) send(ctx context.Context, sequence []claimedTimer) {
	ctx, cancel := context.WithTimeout(ctx, publishTimeout)
	defer cancel()
	if c := sequence[0]; len(sequence) == 1 {
		err := c.invalid
		if err == nil {
			err = l.publisher.PublishAt(ctx, c.Destination, c.At, c.Publishing, finalNack)
		}
		l.finish(c, err)
		return
	}
	messages, errs := make([]ladder.Message, len(sequence)), make([]error, len(sequence))
	for i, c := range sequence {
		messages[i] = c.Message
	}
	err := l.publisher.PublishBatch(ctx, messages, finalNack)
	if batch, ok := errors.AsType[*ladder.BatchError](err); ok {
		for _, failed := range batch.Failed {
			errs[failed.Index] = failed.Err
		}
		err = nil // any other error counts for all messages
	}
	for i, c := range sequence {
		l.finish(c, cmp.Or(err, errs[i]))
	}
}

// finish reports the outcome of an attempt.
func (l *lane) finish(c claimedTimer, err error) {
	if err != nil {
		l.observer.TimerFailed(c.Destination, err)
	} else {
		l.observer.TimerSent(c.Destination, time.Since(c.At))
	}
	if destination := c.Destination; errors.Is(err, ladder.ErrNacked) {
		time.AfterFunc(publishTimeout, func() { l.count(destination, -1) }) // other schedules go first meanwhile
	} else {
		l.count(destination, -1)
	}
	l.outcomes <- outcome{c, err}
}

// record writes outcomes to the database in batches. It deletes confirmed messages from the outbox,
// and schedules another attempt for the others.
func (l *lane) record(ctx context.Context) {
	for first := range l.outcomes {
		time.Sleep(gather)
		var sent, failed columns
		add := func(o outcome) {
			if o.err == nil {
				sent.add(o)
				return
			}
			if len(failed.ids) == 0 {
				l.logFailure(ctx, o)
			}
			failed.add(o)
		}
		add(first)
		for range len(l.outcomes) {
			add(<-l.outcomes)
		}
		if len(sent.ids) > 0 {
			l.settle(ctx, sentSQL, sent.destinations, sent.keys, sent.ids)
		}
		if len(failed.ids) > 0 {
			l.settle(ctx, failedSQL, failed.destinations, failed.keys, failed.ids, failed.errors, failed.lasts)
		}
		l.room.Release(int64(len(sent.ids) + len(failed.ids)))
	}
}

func (l *lane) logFailure(ctx context.Context, o outcome) {
	details := []any{"destination", o.Destination, "key", o.key, "message_id", o.Publishing.MessageId, "error", o.err}
	if lastAttempt(o.err) == 1 {
		l.logger.ErrorContext(ctx, "timer relay: a timer is unsendable: see `ladder timers list --unsendable`", details...)
		return
	}
	l.logger.WarnContext(ctx, "timer relay: publishing failed, retrying", details...)
}

// columns are the arguments of sentSQL and failedSQL.
type columns struct {
	destinations, keys, ids, errors []string
	lasts                           []int32
}

const maxError = 1000

func (c *columns) add(o outcome) {
	c.destinations = append(c.destinations, o.Destination)
	c.keys = append(c.keys, o.key)
	c.ids = append(c.ids, o.Publishing.MessageId)
	if o.err != nil {
		text := o.err.Error()
		c.errors = append(c.errors, strings.ToValidUTF8(strings.ReplaceAll(text[:min(len(text), maxError)], "\x00", ""), ""))
		c.lasts = append(c.lasts, lastAttempt(o.err))
	}
}

// lastAttempt returns after which attempt the relay gives up on a message that fails with err.
func lastAttempt(err error) int32 {
	const afterAnHour = 13 // 34 to 68 minutes
	switch {
	case !errors.Is(err, ladder.ErrMessageTooLarge) && !errors.Is(err, ladder.ErrInvalidMessage) && !errors.Is(err, ladder.ErrInvalidDestination):
		return math.MaxInt32 // outages, full queues and missing permissions are temporary
	case ladder.SafeToRetry(err):
		return 1
	}
	return afterAnHour // the broker closed the connection, and may itself be at fault
}

// settle records outcomes, and retries through a short outage of the database. If it fails, the
// messages are sent again.
func (r *Relay) settle(ctx context.Context, statement string, columns ...any) {
	ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
	defer cancel()
	r.loop(ctx, func(ctx context.Context) (time.Duration, error) {
		_, err := r.pool.Exec(ctx, r.timers.sql(statement), columns...)
		if err == nil {
			cancel()
		}
		return 0, err
	})
}
