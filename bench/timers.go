package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/internal/test/testserver"
)

const timersRate = 500 // a second

// A station has what all keepers share: the database, the publisher and the sink.
type station struct {
	version   string        // of PostgreSQL
	ahead     time.Duration // time between scheduling a message and its due time
	pool      *pgxpool.Pool
	publisher *ladder.Publisher
	arriving  *sink
	runs      []time.Duration // how long after a full minute each run of a schedule has arrived
}

// withStation calls measure with a station. It skips the scenario if there is no PostgreSQL.
func withStation(ctx context.Context, l *lab, title string, measure func(*station) (*section, error)) (_ *section, err error) {
	server, err := postgrestest.Start(ctx)
	if errors.Is(err, testserver.ErrUnavailable) {
		l.say("skipped: %s", err)
		return &section{title: title, text: "Not measured: no PostgreSQL was found."}, nil
	}
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, server.Close()) }() //nolint:contextcheck // it ends when ctx has ended, too
	s := &station{ahead: pick(l, time.Second, 7*time.Second)} // more than the 5 s of River's scheduler
	if s.pool, err = pgxpool.New(ctx, server.URL()+"&pool_max_conns=40"); err != nil {
		return nil, err
	}
	defer s.pool.Close()
	if err := s.pool.QueryRow(ctx, "SHOW server_version").Scan(&s.version); err != nil {
		return nil, err
	}

	config := ladder.Config{Name: "timers", MaxHoldingDelay: levelsOnly}
	declared, err := ladderSystem(slackNone, config)
	if err != nil {
		return nil, err
	}
	if err := with(l.url, declared.declare); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, with(l.url, declared.remove)) }()
	one, err := ladder.New(config)
	if err != nil {
		return nil, err
	}
	if s.publisher, err = ladder.NewPublisher(one, ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{l.url}}}); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.publisher.Close(context.WithoutCancel(ctx))) }()
	if s.arriving, err = openSink(l.url); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.arriving.close()) }()
	if err := s.publisher.Ping(ctx); err != nil {
		return nil, err
	}
	return measure(s)
}

var (
	rivers = []struct {
		name string
		poll time.Duration // 0 is the default
	}{{"River", 0}, {"River, polls of 10 ms", 10 * time.Millisecond}}

	lateColumns = []string{"", "p50, ms", "p90, ms", "p99, ms", "max, ms", "early", "messages"}
)

// timers compares ladder's timers with River: the lateness of messages, and the rate of arrivals
// when all are due at once.
func timers(ctx context.Context, l *lab) (*section, error) {
	const title = "Timers in PostgreSQL"
	return withStation(ctx, l, title, func(s *station) (*section, error) {
		steps := pick(l, []int{10_000}, []int{1_000, 1_000_000})
		most := steps[len(steps)-1]
		var keepers []*keeper
		var ours []string // names
		for _, waiting := range steps {
			k, err := s.ladderKeeper(ctx, waiting)
			if err != nil {
				return nil, err
			}
			keepers, ours = append(keepers, k), append(ours, k.name)
		}
		for _, river := range pick(l, rivers[1:], rivers) {
			k, err := s.riverKeeper(ctx, river.name, river.poll, most)
			if err != nil {
				return nil, err
			}
			keepers = append(keepers, k)
		}

		span, early := pick(l, time.Second, 20*time.Second), 0
		lateness := table{
			caption: fmt.Sprintf("Lateness at %d a second for %s, each scheduled %s ahead", timersRate, span, s.ahead),
			columns: lateColumns,
		}
		f := figure{name: "timers", title: "Lateness of timers", x: "milliseconds, 99th percentile"}
		for _, k := range keepers {
			late, err := k.steady(ctx, span)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", k.name, err)
			}
			slices.Sort(late)
			if slices.Contains(ours, k.name) {
				n, _ := slices.BinarySearch(late, 0)
				early += n
			}
			lateness.rows = append(lateness.rows, append([]string{k.name}, describe(late)...))
			if k.waiting == most {
				f.bars = append(f.bars, bar{k.name, milliseconds(percentile(late, 0.99)), slices.Contains(ours, k.name)})
			}
			l.say("%-40s p50 %6.1f ms  p99 %6.1f ms", k.name, milliseconds(percentile(late, 0.5)), milliseconds(percentile(late, 0.99)))
		}

		const alone, aloneAtOnce = "PublishBatch alone, 500 at a time", "PublishBatch alone, all at once"
		messages := pick(l, 1_000, 20_000)
		names := []string{alone, aloneAtOnce}
		measure := map[string]func() ([]time.Duration, error){
			alone:       func() ([]time.Duration, error) { return s.publish(ctx, messages, 500) }, // like a relay
			aloneAtOnce: func() ([]time.Duration, error) { return s.publish(ctx, messages, messages) },
		}
		for _, k := range keepers {
			names = append(names, k.name)
			measure[k.name] = func() ([]time.Duration, error) { return k.instant(ctx, messages) }
		}
		speed := new(runs)
		if err := interleaved(pick(l, 1, 3), names, func(name string) error {
			late, err := measure[name]()
			if err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
			speed.add(name, float64(messages)/slices.Max(late).Seconds())
			l.say("%-40s the last after %.2f s", name, slices.Max(late).Seconds())
			return nil
		}); err != nil {
			return nil, err
		}
		instants := table{
			caption: fmt.Sprintf("%d messages due at one instant, from then until the last has arrived", messages),
			columns: []string{"", "messages per second, median", "lowest", "highest", "to PublishBatch alone"},
		}
		for _, name := range names {
			low, high := speed.spread(name)
			instants.rows = append(instants.rows, []string{name, number(speed.median(name)), number(low), number(high), number(speed.ratio(name, alone))})
		}
		return &section{
			title: title,
			text: fmt.Sprintf("Messages of 100 bytes wait in PostgreSQL %s, which waits for its disk at each commit, and arrive at one consumer of a quorum queue. "+
				"River %s works on up to %d jobs at a time. Each publishes one message, with the publisher that ladder's relay has. "+
				"River's scheduler looks for jobs every 5 s, which cannot be changed: a job that is scheduled for less than that ahead can be up to 5 s late.\n\n"+
				"River does more than ladder's timers. It runs jobs as Go functions, retries each kind of job in its own way, and needs no broker. "+
				"It has unique and periodic jobs, priorities, queues that can be paused, a web UI, and clients in other languages.",
				s.version, moduleVersion("github.com/riverqueue/river"), riverWorkers),
			tables:  []table{lateness, instants},
			figures: []figure{f},
			targets: []target{
				{what: "messages of ladder's timers that were early", got: float64(early), want: 0, atMost: true},
				{what: "ladder's timers due at one instant, to PublishBatch alone", got: speed.ratio(ours[0], alone), want: 0.6},
				{what: "the same with a million waiting, to a thousand", got: speed.ratio(ours[len(ours)-1], ours[0]), want: 0.9},
			},
		}, nil
	})
}

// timersOpen measures how an open transaction affects lateness.
func timersOpen(ctx context.Context, l *lab) (*section, error) {
	const title = "Timers beside a transaction that stays open"
	return withStation(ctx, l, title, func(s *station) (*section, error) {
		k, err := s.ladderKeeper(ctx, 1_000)
		if err != nil {
			return nil, err
		}
		step, steps := pick(l, time.Second, time.Minute), pick(l, 2, 10)
		tx, err := s.pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.RepeatableRead})
		if err != nil {
			return nil, err
		}
		defer tx.Rollback(context.WithoutCancel(ctx)) //nolint:errcheck // it only reads
		if _, err := tx.Exec(ctx, "SELECT FROM "+k.table+" LIMIT 1"); err != nil {
			return nil, err
		}
		late, err := k.steady(ctx, time.Duration(steps)*step)
		if err != nil {
			return nil, err
		}
		t := table{columns: lateColumns}
		for sample := range slices.Chunk(late, int(step.Seconds())*timersRate) {
			slices.Sort(sample)
			t.rows = append(t.rows, append([]string{fmt.Sprintf("%s %d", pick(l, "second", "minute"), len(t.rows)+1)}, describe(sample)...))
		}
		return &section{
			title: title,
			text: fmt.Sprintf("Lateness of ladder's timers at %d a second. A transaction has read their table before and stays open, "+
				"so vacuum cannot remove the rows that are deleted in the meantime.", timersRate),
			tables: []table{t},
		}, nil
	})
}

// steady schedules messages at a constant rate, and returns their lateness in the order of arrival.
// It leaves out the first second, which is the warm-up.
func (k *keeper) steady(ctx context.Context, span time.Duration) (late []time.Duration, err error) {
	messages := int((time.Second + span).Seconds() * timersRate)
	late, err = k.during(ctx, messages, func(ctx context.Context) error {
		return paced(ctx, messages, timersRate, func() error {
			return k.schedule(ctx, time.Now().Add(k.ahead).Truncate(time.Millisecond)) // the resolution of stamped
		})
	})
	return late[min(len(late), timersRate):], err
}

// instant schedules messages for the same instant, and returns the lateness of each.
func (k *keeper) instant(ctx context.Context, messages int) (late []time.Duration, err error) {
	return k.during(ctx, messages, func(ctx context.Context) error {
		return k.fill(ctx, messages, time.Now().Add(k.ahead), 0)
	})
}

// publish publishes messages in batches, two at a time, and returns the time from the start until
// each arrived.
func (s *station) publish(ctx context.Context, messages, together int) (late []time.Duration, err error) {
	start := time.Now()
	batch := make([]ladder.Message, together)
	for i := range batch {
		batch[i] = ladder.Message{Destination: destination, At: start, Publishing: stamped(start, 0)}
		batch[i].Publishing.Body = note(start)
	}
	return s.arrivals(ctx, messages, func(ctx context.Context) error {
		return concurrently(2, messages/together, func(int) error { return s.publisher.PublishBatch(ctx, batch) })
	})
}

// arrivals calls send, waits for the messages, and returns the lateness of each.
func (s *station) arrivals(ctx context.Context, messages int, send func(context.Context) error) (late []time.Duration, err error) {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	sent := make(chan error, 1)
	go func() {
		err := send(ctx)
		if err != nil {
			stop(err)
		}
		sent <- err
	}()
	err = s.arriving.take(ctx, func(body []byte, at time.Time) bool {
		if string(body) == runBody {
			s.runs = append(s.runs, at.Sub(at.Truncate(time.Minute)))
			return true
		}
		due, _ := unstamp(body)
		late = append(late, at.Sub(due))
		return len(late) < messages
	})
	if err != nil {
		stop(err)
	}
	return late, errors.Join(err, <-sent)
}
