package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"

	"github.com/rabbitladder/ladder/timer"
)

// A keeper is a way to keep messages in PostgreSQL until they are due.
type keeper struct {
	*station
	name    string
	waiting int // messages that are not due during the measurements
	// table has the messages, and the column named due has their due times.
	table, due string
	// insert inserts $1 messages with the content $2, due at $3 or up to $4 later.
	insert   string
	content  func(due time.Time) any
	schedule func(ctx context.Context, due time.Time) error
	// run publishes due messages until ctx ends.
	run func(ctx context.Context) error
}

// note returns the body of a message, of 100 bytes.
func note(due time.Time) []byte { return stamped(due, 0).Body[:100] }

// ladderKeeper keeps messages with package timer.
func (s *station) ladderKeeper(ctx context.Context, waiting int) (*keeper, error) {
	schema := fmt.Sprintf("ladder_%d", waiting)
	timers, err := timer.New(timer.Config{Schema: schema})
	if err != nil {
		return nil, err
	}
	relay, err := timers.NewRelay(s.pool, s.publisher, timer.RelayConfig{})
	if err != nil {
		return nil, err
	}
	return &keeper{
		station: s, name: fmt.Sprintf("ladder, %d waiting", waiting), waiting: waiting, table: schema + ".timers", due: "due",
		insert: `INSERT INTO ` + schema + `.timers (destination, key, due, message_id, content_type, headers, body)
			SELECT '` + destination + `', id::text, $3::timestamptz + random() * $4::interval, id, '', '{}', $2::bytea
			FROM (SELECT gen_random_uuid() AS id FROM generate_series(1, $1)) AS ids`,
		content: func(due time.Time) any { return note(due) },
		schedule: func(ctx context.Context, due time.Time) error {
			_, err := timers.Schedule(ctx, s.pool, timer.Timer{Destination: destination, At: due, Body: note(due)})
			return err
		},
		run: relay.Run,
	}, timers.Migrate(ctx, s.pool)
}

// A job has the arguments of a River job: the body of a message.
type job struct {
	Body []byte `json:"body"`
}

// Kind implements river.JobArgs.
func (job) Kind() string { return "publish" }

// riverWorkers is the number of jobs that River runs at the same time.
const riverWorkers = 500

// riverKeeper keeps messages with River. Keepers with the same number of waiting messages share a
// table.
func (s *station) riverKeeper(ctx context.Context, name string, poll time.Duration, waiting int, periodic ...*river.PeriodicJob) (*keeper, error) {
	schema := fmt.Sprintf("river_%d", waiting)
	logger := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})) // not to stdout, like the report
	driver := riverpgxv5.New(s.pool)
	migrator, err := rivermigrate.New(driver, &rivermigrate.Config{Schema: schema, Logger: logger})
	if err != nil {
		return nil, err
	}
	workers := river.NewWorkers()
	river.AddWorker(workers, river.WorkFunc(func(ctx context.Context, j *river.Job[job]) error {
		msg := stamped(time.Time{}, 0)
		msg.Body = j.Args.Body
		return s.publisher.PublishDelayed(ctx, destination, 0, msg)
	}))
	client, err := river.NewClient(driver, &river.Config{
		Schema: schema, Logger: logger, Workers: workers, FetchCooldown: poll, FetchPollInterval: poll, PeriodicJobs: periodic,
		Queues: map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: riverWorkers}},
	})
	if err != nil {
		return nil, err
	}
	if _, err := s.pool.Exec(ctx, "CREATE SCHEMA IF NOT EXISTS "+schema); err != nil {
		return nil, err
	}
	_, err = migrator.Migrate(ctx, rivermigrate.DirectionUp, nil)
	return &keeper{
		station: s, name: fmt.Sprintf("%s, %d waiting", name, waiting), waiting: waiting, table: schema + ".river_job", due: "scheduled_at",
		insert: `INSERT INTO ` + schema + `.river_job (kind, state, args, scheduled_at)
			SELECT 'publish', 'scheduled', $2::jsonb, $3::timestamptz + random() * $4::interval FROM generate_series(1, $1)`,
		content: func(due time.Time) any { return job{note(due)} },
		schedule: func(ctx context.Context, due time.Time) error {
			_, err := client.Insert(ctx, job{note(due)}, &river.InsertOpts{ScheduledAt: due})
			return err
		},
		run: func(ctx context.Context) error {
			uncancelled := context.WithoutCancel(ctx) // let River finish its jobs
			if err := client.Start(uncancelled); err != nil {
				return err
			}
			<-ctx.Done()
			return client.Stop(uncancelled)
		},
	}, err
}

// fill inserts messages that are due at the given time, or up to spread later.
func (k *keeper) fill(ctx context.Context, messages int, due time.Time, spread time.Duration) error {
	_, err := k.pool.Exec(ctx, k.insert, messages, k.content(due), due, spread)
	return err
}

// reset restores the initial content of the table, then vacuums it and writes a checkpoint.
func (k *keeper) reset(ctx context.Context) error {
	if _, err := k.pool.Exec(ctx, "DELETE FROM "+k.table+" WHERE "+k.due+" < now() + interval '1 hour'"); err != nil {
		return err
	}
	var waiting int
	if err := k.pool.QueryRow(ctx, "SELECT count(*) FROM "+k.table).Scan(&waiting); err != nil {
		return err
	}
	const day = 24 * time.Hour
	if err := k.fill(ctx, k.waiting-waiting, time.Now().Add(day), 300*day); err != nil {
		return err
	}
	_, err := k.pool.Exec(ctx, "VACUUM (ANALYZE) "+k.table)
	if err == nil {
		_, err = k.pool.Exec(ctx, "CHECKPOINT")
	}
	return err
}

// during runs the keeper while send schedules messages. It returns the lateness of each message.
func (k *keeper) during(ctx context.Context, messages int, send func(context.Context) error) (late []time.Duration, err error) {
	if err := k.reset(ctx); err != nil {
		return nil, err
	}
	ctx, stop := context.WithCancelCause(ctx)
	ended := make(chan error, 1)
	go func() {
		err := k.run(ctx)
		stop(err) // no more messages will arrive
		ended <- err
	}()
	late, err = k.arrivals(ctx, messages, send)
	stop(nil)
	return late, errors.Join(err, <-ended)
}
