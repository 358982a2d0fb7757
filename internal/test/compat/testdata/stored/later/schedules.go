package main

import (
	"context"
	"os"
	"sync"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/timer"
)

// schedules has an interval that begins in the year 2100, so no result depends on today's date.
type schedules struct{ timers }

func newSchedules(ctx context.Context, p *part) store { return schedules{newTimers(ctx, p)} }

// leave leaves a run in the queue, and then changes the schedule, which stores the end of that span.
func (s schedules) leave(ctx context.Context) {
	s.consume(ctx, 0, short, s.receive, func() {}) // declares the queue
	r := timer.Recurring{Destination: s.destination, Key: "bill", Zone: "Europe/Berlin", Cron: "@every 45m from 2100-01-04 09:00", Body: []byte("sent")}
	must(s.Repeat(ctx, s.pool, r))
	s.sendRun(ctx)
	r.Cron, r.Body = "@every 2w from 2100-02-01 09:00", []byte("changed")
	must(s.Repeat(ctx, s.pool, r))
}

// open reports the schedule, the run in the queue and the next run. It leaves none of them.
func (s schedules) open(ctx context.Context) {
	const layout = "2006-01-02 15:04 MST"
	for _, e := range must(s.Schedules(ctx, s.pool, s.destination, timer.ListOptions{})) {
		s.report("listed %q: %s in %s, third run %s%s", e.Key, e.Cron, e.Zone, e.Next[len(e.Next)-1].UTC().Format(layout), e.Error)
	}
	s.sendRun(ctx)
	s.consume(ctx, 2, short, func(d *ladder.Delivery) error {
		due, _ := timer.DueTime(d)
		from, until, _ := timer.Span(d)
		s.report("received %q of %s, due %s, from %s until %s", d.Body, d.Headers["recurring-key"], due.Format(time.DateOnly), from.Format(layout), until.Format(layout))
		return nil
	}, func() {})
	must(s.EndRepeat(ctx, s.pool, s.destination, "bill"))
	s.sweep()
}

// sendRun moves the stored times 80 years back, and runs a relay until it has sent the due run.
func (s schedules) sendRun(ctx context.Context) {
	const back = ` - interval '80 years'`
	schema := os.Getenv("LADDER_SCHEMA")
	must(s.pool.Exec(ctx, `UPDATE `+schema+`.recurring SET next = next`+back+`, span_for = span_for`+back+`, span_from = span_from`+back))
	running, stop := context.WithCancel(ctx)
	var relaying sync.WaitGroup
	defer relaying.Wait()
	defer stop()
	relaying.Go(func() { check(must(s.NewRelay(s.pool, s.publisher, timer.RelayConfig{})).Run(running)) })
	await("the relay", func() (sent bool) {
		check(s.pool.QueryRow(ctx, `SELECT next > now() AND NOT EXISTS (SELECT FROM `+schema+`.outbox) FROM `+schema+`.recurring`).Scan(&sent))
		return sent
	})
}
