package timer

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	amqp "github.com/rabbitmq/amqp091-go"
	"golang.org/x/sync/semaphore"

	"github.com/rabbitladder/ladder"
)

// RelayConfig configures a [Relay]. Its zero value is fine.
type RelayConfig struct {
	// Logger receives failures and recoveries. Defaults to slog.Default().
	Logger *slog.Logger
	// Observer receives the relay's events, for metrics. Defaults to none.
	Observer Observer
}

// A Relay publishes timers when they are due. Run one in each replica of a service: they share the
// work without a leader. [Timers.NewRelay] creates one.
type Relay struct {
	timers    *Timers
	pool      *pgxpool.Pool
	publisher *ladder.Publisher
	logger    *slog.Logger
	observer  Observer
	failure   atomic.Value // the last error that was logged, or "" after a recovery
}

// NewRelay returns a relay that takes timers from the database and publishes them. An error wraps
// [ladder.ErrInvalidConfig].
func (t *Timers) NewRelay(pool *pgxpool.Pool, publisher *ladder.Publisher, config RelayConfig) (*Relay, error) {
	if pool == nil || publisher == nil {
		return nil, fmt.Errorf("%w: a relay needs a pool and a publisher", ladder.ErrInvalidConfig)
	}
	return &Relay{
		timers: t, pool: pool, publisher: publisher,
		logger: cmp.Or(config.Logger, slog.Default()), observer: cmp.Or[Observer](config.Observer, NopObserver{}),
	}, nil
}

const (
	batchSize = 500 // the LIMIT in the statements
	// room is the number of messages that each lane can have in flight. A message that the broker
	// rejects or does not confirm stays in flight for publishTimeout.
	room = 2000

	databaseTimeout = 10 * time.Second
	publishTimeout  = 10 * time.Second // well below the 30 s after which other relays may send the message

	// gather is how long outcomes are collected, to record them with one statement.
	gather = 50 * time.Millisecond
	// idle is the longest pause: timers scheduled in the meantime may be due before the others.
	idle = 250 * time.Millisecond
	// lockedPause is the pause while all timers that are due are locked by other transactions.
	lockedPause = 50 * time.Millisecond
	// sweepPause is the pause between two sweeps.
	sweepPause     = time.Second
	slowSweepPause = 5 * time.Second
	// measurePause is the time between two reports to the Observer.
	measurePause = 15 * time.Second
	cleanPause   = time.Hour
)

// Statements that claim timers. A claim commits before its messages are published, so that they
// cannot be cancelled while they are being sent. The array enforces the limit: with IN (SELECT ...
// LIMIT) PostgreSQL can lock more rows.
//
// An open transaction keeps the index entries of deleted rows. Most claims look back only ten
// seconds, and so skip them.
const (
	claimSQL    = takeSQL + `due <= now() AND due > now() - interval '10 s'` + moveToOutboxSQL
	claimOldSQL = takeSQL + `due <= now() - interval '10 s'` + moveToOutboxSQL

	takeSQL = `
WITH gone AS (DELETE FROM ladder.timers WHERE ctid = ANY (ARRAY (SELECT ctid FROM ladder.timers WHERE `
	moveToOutboxSQL = ` ORDER BY due LIMIT 500 FOR UPDATE SKIP LOCKED)) RETURNING ` + movedSQL + `)
INSERT INTO ladder.outbox (` + movedSQL + `, retry_at) SELECT ` + movedSQL + `, clock_timestamp() + interval '30 s' FROM gone` + claimedSQL
	movedSQL = `destination, key, due, message_id, content_type, headers, body`

	// retrySQL claims messages that could not be sent, and those of relays that died.
	retrySQL = `
UPDATE ladder.outbox SET retry_at = clock_timestamp() + interval '30 s', attempts = attempts + 1
WHERE ctid = ANY (ARRAY (SELECT ctid FROM ladder.outbox WHERE retry_at <= now() ORDER BY retry_at LIMIT 500 FOR UPDATE SKIP LOCKED))` + claimedSQL

	claimedSQL = `
RETURNING destination, key, message_id::text, content_type, headers, body, (extract(epoch FROM clock_timestamp() - due) * 1e6)::bigint`

	// nextSQL returns the microseconds until the next timer is due, by the database's clock.
	nextSQL = `
SELECT coalesce(` + writableSQL + `, (extract(epoch FROM min(due) - clock_timestamp()) * 1e6)::bigint)
FROM ladder.timers WHERE due > now() - interval '10 s'`

	// writableSQL returns null, and fails on a read-only server, whose timers can be outdated.
	writableSQL = `(SELECT NULL::bigint FROM ladder.timers LIMIT 0 FOR UPDATE)`
)

// advanceSQL ends pauses that are longer than any claim or failure makes them. They come from a
// database clock that was set back.
const advanceSQL = `
UPDATE ladder.outbox SET retry_at = now() WHERE retry_at > now() + interval '30 s'
AND retry_at > clock_timestamp() + greatest(interval '30 s', power(2, least(attempts - 1, 12)) * interval '1 s')`

// Statements that end an attempt.
const (
	sentSQL = `
DELETE FROM ladder.outbox AS o USING unnest($1::text[], $2::text[], $3::text[]) AS sent (destination, key, message_id)
WHERE o.destination = sent.destination AND o.key = sent.key AND o.message_id = sent.message_id::uuid`

	// failedSQL doubles the delay with each attempt, from one second to about an hour.
	failedSQL = `
UPDATE ladder.outbox AS o SET error = failed.error, retry_at = clock_timestamp() + power(2, least(o.attempts - 1, 12)) * interval '1 s'
FROM unnest($1::text[], $2::text[], $3::text[], $4::text[]) AS failed (destination, key, message_id, error)
WHERE o.destination = failed.destination AND o.key = failed.key AND o.message_id = failed.message_id::uuid`
)

const cleanSQL = `
DELETE FROM ladder.handled WHERE ctid = ANY (ARRAY (SELECT ctid FROM ladder.handled WHERE seen < now() - interval '30 days' ORDER BY seen LIMIT 10000))`

// measureSQL returns an estimate of how many timers wait, and for how many microseconds the oldest
// one has been due.
const measureSQL = `
SELECT coalesce(` + writableSQL + `, (SELECT greatest(reltuples, 0)::bigint FROM pg_class WHERE oid = 'ladder.timers'::regclass)),
    greatest(0, extract(epoch FROM clock_timestamp() - least((SELECT min(due) FROM ladder.timers), (SELECT min(due) FROM ladder.outbox))) * 1e6)::bigint`

// Run publishes timers until ctx ends. It then publishes the timers that it has claimed and returns
// nil. That takes up to 30 seconds if the broker or the database does not answer. Run survives
// outages of both.
//
// Run returns an error if it cannot start: the tables are missing, or the database or the broker
// refuses the user.
func (r *Relay) Run(ctx context.Context) error {
	if err := r.awaitTables(ctx); err != nil {
		return err
	}
	var loops sync.WaitGroup
	defer loops.Wait()
	running, stop := context.WithCancel(ctx)
	defer stop()
	loops.Go(func() { r.loop(running, r.measure()) }) // before Ping, to measure during an outage of the broker too
	if err := r.publisher.Ping(ctx); err != nil {
		if ctx.Err() != nil {
			return nil // stopped by the caller
		}
		return err
	}
	loops.Go(func() { r.publish(running, claimSQL, (*lane).follow) })
	loops.Go(func() { r.publish(running, claimOldSQL, (*lane).sweep) })
	loops.Go(func() { r.publish(running, retrySQL, (*lane).sweep) })
	loops.Go(func() { r.loop(running, r.advance) })
	loops.Go(func() { r.loop(running, r.clean) })
	<-ctx.Done()
	return nil
}

// awaitTables waits for the database. It returns only errors that a retry cannot fix.
func (r *Relay) awaitTables(ctx context.Context) error {
	var permanent error
	first, cancel := context.WithCancel(ctx)
	defer cancel()
	r.loop(first, func(ctx context.Context) (time.Duration, error) {
		_, err := r.untilNext(ctx)
		if err == nil || isPermanent(err) {
			permanent = r.timers.explained(err)
			cancel()
		}
		return 0, err
	})
	return permanent
}

// isPermanent reports whether a retry cannot help: the login, database, table or permission is
// wrong.
func isPermanent(err error) bool {
	class := fmt.Sprintf("%.2s", sqlState(err))
	return class == "28" || class == "3D" || class == "42"
}

// A step is one round of a loop. It returns the pause before the next round.
type step func(ctx context.Context) (pause time.Duration, err error)

// loop repeats a step until ctx ends. An outage makes all loops fail, but only the first failure
// and the first success after it are logged.
func (r *Relay) loop(ctx context.Context, do step) {
	failing := false
	for ctx.Err() == nil {
		pause, err := do(ctx)
		switch {
		case err == nil && failing:
			if r.failure.Swap("") != "" {
				r.logger.InfoContext(ctx, "timer relay: recovered")
			}
		case err != nil && ctx.Err() == nil:
			dropStale(r.pool, err)
			if text := r.timers.explained(err).Error(); !failing && r.failure.Swap(text) != text {
				r.logger.WarnContext(ctx, "timer relay: failed, retrying", "error", text)
			}
			pause = time.Second
		}
		failing = err != nil
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
	}
}

// untilNext returns the time until the next timer is due, or idle if there is none.
func (r *Relay) untilNext(ctx context.Context) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
	defer cancel()
	var micros *int64
	err := r.pool.QueryRow(ctx, r.timers.sql(nextSQL)).Scan(&micros)
	if err != nil || micros == nil {
		return idle, err
	}
	return time.Duration(*micros) * time.Microsecond, nil
}

// measure returns a step that tells the Observer how many timers wait.
func (r *Relay) measure() step {
	var pending, overdue int64
	last := time.Now()
	return func(ctx context.Context) (time.Duration, error) {
		ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
		defer cancel()
		err := r.pool.QueryRow(ctx, r.timers.sql(measureSQL)).Scan(&pending, &overdue)
		if err == nil {
			last = time.Now()
		}
		// While the database does not answer, assume that timers have been due since its last
		// answer.
		r.observer.TimersWaiting(pending, time.Duration(overdue)*time.Microsecond+time.Since(last))
		return measurePause, err
	}
}

// advance ends pauses that are too long; see advanceSQL.
func (r *Relay) advance(ctx context.Context) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
	defer cancel()
	_, err := r.pool.Exec(ctx, r.timers.sql(advanceSQL))
	return slowSweepPause, err
}

// clean deletes the records of messages that were handled more than 30 days ago.
func (r *Relay) clean(ctx context.Context) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
	defer cancel()
	tag, err := r.pool.Exec(ctx, r.timers.sql(cleanSQL))
	if tag.RowsAffected() > 0 {
		return sweepPause, err
	}
	return cleanPause, err
}

// A lane publishes the timers that one statement claims.
type lane struct {
	*Relay
	statement string
	room      *semaphore.Weighted // a message takes one from its claim until its outcome is recorded
	outcomes  chan outcome
}

// A claimedTimer is in the outbox, and only this relay sends it.
type claimedTimer struct {
	ladder.Message
	key string
}

// An outcome is the result of an attempt to send a message.
type outcome struct {
	claimedTimer
	err error
}

// publish runs a lane until ctx ends and all outcomes are recorded.
func (r *Relay) publish(ctx context.Context, statement string, do func(*lane, context.Context) (time.Duration, error)) {
	l := &lane{r, statement, semaphore.NewWeighted(room), make(chan outcome, room)}
	uncancelled := context.WithoutCancel(ctx)
	go l.record(uncancelled)
	r.loop(ctx, func(ctx context.Context) (time.Duration, error) { return do(l, ctx) })
	_ = l.room.Acquire(uncancelled, room) // waits for all outcomes; fails only if the context ends
	close(l.outcomes)
}

// follow publishes timers at the moment they fall due.
func (l *lane) follow(ctx context.Context) (time.Duration, error) {
	wait, err := l.untilNext(ctx)
	if err != nil || wait > 0 {
		return min(wait, idle), err
	}
	claimed, _, err := l.publishDue(ctx)
	if claimed > 0 {
		return 0, err
	}
	return lockedPause + rand.N(lockedPause), err
}

// sweep publishes the timers that follow does not see: those that have been due for ten seconds,
// for example after an outage, and those that need another attempt.
func (l *lane) sweep(ctx context.Context) (time.Duration, error) {
	_, took, err := l.publishDue(ctx)
	// A claim can be slow while a transaction stays open. Pause longer then, to spare the database.
	return min(max(sweepPause, 10*took), slowSweepPause), err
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
		batch, err := l.claim(ctx)
		took = time.Since(begun)
		l.room.Release(int64(batchSize - len(batch)))
		for _, c := range batch {
			go l.send(context.WithoutCancel(ctx), c)
		}
		claimed += len(batch)
		if err != nil || len(batch) < batchSize {
			return claimed, took, err
		}
	}
}

// claim ignores the end of ctx, which could leave claimed timers unsent.
func (l *lane) claim(ctx context.Context) ([]claimedTimer, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), databaseTimeout)
	defer cancel()
	rows, err := l.pool.Query(ctx, l.timers.sql(l.statement))
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (claimedTimer, error) {
		var (
			destination, key, id, contentType string
			headers                           map[string]string
			body                              []byte
			late                              int64
		)
		err := row.Scan(&destination, &key, &id, &contentType, &headers, &body, &late)
		table := make(amqp.Table, len(headers))
		for name, value := range headers {
			table[name] = value
		}
		return claimedTimer{ladder.Message{
			Destination: destination, At: time.Now().Add(-time.Duration(late) * time.Microsecond),
			Publishing: amqp.Publishing{MessageId: id, ContentType: contentType, Headers: table, Body: body},
		}, key}, err
	})
}

func (l *lane) send(ctx context.Context, c claimedTimer) {
	ctx, cancel := context.WithTimeout(ctx, publishTimeout)
	defer cancel()
	err := l.publisher.PublishAt(ctx, c.Destination, c.At, c.Publishing)
	if err != nil {
		l.observer.TimerFailed(c.Destination, err)
	} else {
		l.observer.TimerSent(c.Destination, time.Since(c.At))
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
				l.logger.WarnContext(ctx, "timer relay: publishing failed, retrying",
					"destination", o.Destination, "message_id", o.Publishing.MessageId, "error", o.err)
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
			l.settle(ctx, failedSQL, failed.destinations, failed.keys, failed.ids, failed.errors)
		}
		l.room.Release(int64(len(sent.ids) + len(failed.ids)))
	}
}

// columns are the arguments of sentSQL and failedSQL.
type columns struct{ destinations, keys, ids, errors []string }

const maxError = 1000

func (c *columns) add(o outcome) {
	c.destinations = append(c.destinations, o.Destination)
	c.keys = append(c.keys, o.key)
	c.ids = append(c.ids, o.Publishing.MessageId)
	if o.err != nil {
		text := o.err.Error()
		c.errors = append(c.errors, strings.ToValidUTF8(strings.ReplaceAll(text[:min(len(text), maxError)], "\x00", ""), ""))
	}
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
