package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/riverqueue/river"
)

// runBody is the body of each run of a schedule. The bodies of timers are longer.
const runBody = "run"

// A calendar is a number of schedules. Some are hourly, spread evenly over the minutes, and the
// others are not due during a measurement.
type calendar struct {
	all, hourly int
	// atStart makes some run at once. A quick run cannot wait for a full minute.
	atStart int
}

// schedules measures how schedules affect the lateness of timers, and how late runs are.
func schedules(ctx context.Context, l *lab) (*section, error) {
	const title, waiting = "Timers beside schedules", 1_000
	return withStation(ctx, l, title, func(s *station) (*section, error) {
		c := pick(l, calendar{all: 1_000, atStart: 100}, calendar{all: 100_000, hourly: 60_000})
		span := pick(l, time.Second, time.Minute)
		timers := table{caption: fmt.Sprintf("Lateness of timers at %d a second for %s", timersRate, span), columns: lateColumns}
		runs := table{caption: "Lateness of the runs in that time, from the full minute", columns: lateColumns}
		var p50, p99 []float64
		for _, variant := range pick(l, []int{1, 3}, []int{0, 1, 2, 3}) {
			with, isRiver := []calendar{{}, c}[variant%2], variant >= 2
			name, k, err := s.recurringKeeper(ctx, isRiver, with, waiting)
			if err != nil {
				return nil, err
			}
			if !l.quick && with.all > 0 { // begin and end between the runs of two minutes
				time.Sleep(time.Until(time.Now().Add(50 * time.Second).Truncate(time.Minute).Add(10 * time.Second)))
			}
			s.runs = nil
			late, err := k.steady(ctx, span)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
			slices.Sort(late)
			timers.rows = append(timers.rows, append([]string{name}, describe(late)...))
			p50, p99 = append(p50, milliseconds(percentile(late, 0.5))), append(p99, milliseconds(percentile(late, 0.99)))
			if want := with.hourly / 60 * int(span.Minutes()); len(s.runs) != want && !l.quick && !isRiver {
				return nil, fmt.Errorf("%s: %d runs have arrived, not %d", name, len(s.runs), want)
			}
			if len(s.runs) > 0 {
				slices.Sort(s.runs)
				runs.rows = append(runs.rows, append([]string{name}, describe(s.runs)...))
			}
			l.say("%-40s p99 %6.1f ms, %d runs", name, p99[len(p99)-1], len(s.runs))
		}
		return &section{
			title: title,
			text: fmt.Sprintf("Of %d schedules, %d are due at each full minute. River %s polls every 10 ms, and has them as periodic jobs, which its leader keeps in memory. "+
				"All else is as in \"Timers in PostgreSQL\".", c.all, c.hourly/60, moduleVersion("github.com/riverqueue/river")),
			tables: []table{timers, runs},
			targets: []target{
				{what: "median lateness of ladder's timers with schedules, to without", got: p50[1] / p50[0], want: 1.5, atMost: true},
				{what: "the same for the 99th percentile", got: p99[1] / p99[0], want: 2, atMost: true},
			},
		}, nil
	})
}

// recurringKeeper returns a keeper that also runs the schedules of a calendar, and its name.
func (s *station) recurringKeeper(ctx context.Context, isRiver bool, c calendar, waiting int) (string, *keeper, error) {
	if isRiver {
		k, err := s.riverKeeper(ctx, "River", 10*time.Millisecond, waiting, c.periodicJobs()...)
		return fmt.Sprintf("River, %d periodic jobs", c.all), k, err
	}
	k, err := s.ladderKeeper(ctx, waiting)
	if err != nil {
		return "", nil, err
	}
	table, relay := fmt.Sprintf("ladder_%d.recurring", waiting), k.run
	k.run = func(ctx context.Context) error { // only now, so that no run has been missed
		_, err := s.pool.Exec(ctx, `INSERT INTO `+table+` (destination, key, cron, zone, skip_late, next, content_type, headers, body)
			SELECT $1, 'customer-' || i, i % 60 || CASE WHEN i < $3 THEN ' * * * *' ELSE ' 8 1 1 *' END, 'Europe/Berlin', '0', CASE
				WHEN i < $4 THEN now()
				WHEN i < $3 THEN date_trunc('minute', now()) + ((i + 59 - extract(minute FROM now())::int) % 60 + 1) * interval '1 minute'
				ELSE now() + interval '100 days' END, '', '{}', $5
			FROM generate_series(0, $2::int - 1) AS i`, destination, c.all, c.hourly, c.atStart, []byte(runBody))
		if err != nil {
			return err
		}
		return relay(ctx)
	}
	return fmt.Sprintf("ladder, %d schedules", c.all), k, nil
}

func (c calendar) periodicJobs() []*river.PeriodicJob {
	jobs := make([]*river.PeriodicJob, c.all)
	for i := range jobs {
		times := river.PeriodicInterval(100 * 24 * time.Hour)
		if i < c.hourly {
			times = hourlyAt(i % 60)
		}
		jobs[i] = river.NewPeriodicJob(times, func() (river.JobArgs, *river.InsertOpts) { return job{[]byte(runBody)}, nil },
			&river.PeriodicJobOpts{RunOnStart: i < c.atStart})
	}
	return jobs
}

// hourlyAt is a schedule for a minute of each hour.
type hourlyAt int

// Next implements river.PeriodicSchedule.
func (minute hourlyAt) Next(after time.Time) time.Time {
	offset := time.Duration(minute) * time.Minute
	return after.Add(-offset).Truncate(time.Hour).Add(time.Hour + offset)
}
