package timer

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/timer/internal/cron"
	"github.com/rabbitladder/ladder/timer/internal/storage"
)

// Limits on the work of a forecast. A step computes one run of one scheduleGroup.
const (
	maxForecastSchedules = 50_000
	maxForecastSteps     = 1_000_000
)

// A Forecast says when schedules will run. Paused schedules have no runs.
type Forecast struct {
	// Schedules counts the selected schedules, including those without a run in the period.
	Schedules int
	// First lists each schedule's first run within the period, if there is one. The list is sorted
	// by time, destination and key.
	First []Run
	// Runs has the number of runs in each part of the period, as divided by the splits of
	// [Timers.Forecast]. Runs is nil if Filter.Until is not set.
	Runs []int
	// Incomplete is true if runs may be missing: the forecast has reached a limit, a Cron or Zone
	// cannot be parsed, or the database user lacks permission to read the schedules.
	Incomplete bool
}

// A Run is a time at which a schedule is due.
type Run struct {
	Destination, Key string
	Cron, Zone       string
	Due              time.Time
}

// Forecast returns the coming runs of schedules in the filter's period. The splits divide that
// period into parts, as for [Timers.CountDue]. An overdue schedule has a single run in place of all
// missed runs. Setting Filter.Unsendable is an error. If [Timers.Migrate] has not yet created the
// table of schedules, the forecast is empty.
//
// Forecast reads at most 50,000 schedules, choosing those that run next. It computes up to a
// million runs, beginning with the first part of the period. Schedules with the same Cron, Zone and
// next run are computed together, so their runs count only once toward the million.
func (t *Timers) Forecast(ctx context.Context, db DB, filter Filter, splits ...time.Time) (Forecast, error) {
	if err := filter.check(splits...); err != nil {
		return Forecast{}, err
	}
	if filter.Unsendable {
		return Forecast{}, fmt.Errorf("%w: Unsendable: selects timers, not schedules", ladder.ErrInvalidConfig)
	}
	stored, err := t.store.Upcoming(ctx, db, filter, maxForecastSchedules)
	if err != nil {
		return Forecast{}, err
	}
	f := Forecast{Schedules: stored.Total, Incomplete: stored.AccessDenied || len(stored.Active) == maxForecastSchedules}
	groups := f.findFirstRuns(stored, filter)
	if !filter.Until.IsZero() {
		f.countRuns(groups, stored.Now, filter.Until, splits)
	}
	return f, nil
}

// A scheduleGroup represents all schedules with the same Cron, Zone and next run, so that their
// runs are computed only once.
type scheduleGroup struct {
	times cron.Schedule // zero if Cron or Zone cannot be parsed
	next  time.Time     // zero if the next run is unknown
	size  int
}

// advance sets g.next to the first run after the given time, skipping runs that are already past.
func (g *scheduleGroup) advance(after, now time.Time) {
	if after.Before(now) {
		after = now
	}
	g.next = g.times.Next(after)
}

func (g *scheduleGroup) runsBefore(end time.Time) bool { return !g.next.IsZero() && g.next.Before(end) }

// findFirstRuns sets f.First. It returns the groups, each advanced to its first run in the period.
func (f *Forecast) findFirstRuns(stored storage.Upcoming, filter Filter) (groups []*scheduleGroup) {
	type identity struct {
		cron, zone string
		next       int64
	}
	known := map[identity]*scheduleGroup{}
	for _, s := range stored.Active {
		id := identity{s.Cron, s.Zone, s.Next.UnixMicro()}
		g := known[id]
		if g == nil {
			g = &scheduleGroup{next: s.Next}
			if times, err := cron.Parse(s.Cron, s.Zone); err == nil {
				g.times = times
			} else {
				f.Incomplete = true
			}
			if g.next.Before(filter.Since) {
				g.advance(filter.Since.Add(-1), stored.Now)
			}
			known[id] = g
			groups = append(groups, g)
		}
		g.size++
		runsInOpenPeriod := filter.Until.IsZero() && !g.next.IsZero()
		if g.runsBefore(filter.Until) || runsInOpenPeriod {
			f.First = append(f.First, Run{
				Destination: s.Destination,
				Key:         s.Key,
				Cron:        s.Cron,
				Zone:        s.Zone,
				Due:         g.next.UTC(),
			})
		}
	}
	slices.SortFunc(f.First, func(a, b Run) int {
		return cmp.Or(
			a.Due.Compare(b.Due),
			strings.Compare(a.Destination, b.Destination),
			strings.Compare(a.Key, b.Key),
		)
	})
	return groups
}

func (f *Forecast) countRuns(groups []*scheduleGroup, now, until time.Time, splits []time.Time) {
	f.Runs = make([]int, len(splits)+1)
	steps := 0
	for i := range f.Runs {
		end := until
		if i < len(splits) && splits[i].Before(until) {
			end = splits[i]
		}
		for _, g := range groups {
			for ; g.runsBefore(end); g.advance(g.next, now) {
				steps++
				if steps > maxForecastSteps {
					f.Incomplete = true
					return
				}
				f.Runs[i] += g.size
			}
		}
	}
}

// upcomingFormat selects the schedules that run next. The format's arguments are the condition on
// destination and key, the condition on the next run, and the limit.
var upcomingFormat = `
SELECT (SELECT count(*) FROM ladder.recurring WHERE %[1]s), coalesce(json_agg(active), '[]')::text, clock_timestamp() FROM (
    SELECT destination, key, cron, zone, ` + jsonNextSQL + ` AS next
    FROM ladder.recurring AS r WHERE %[1]s AND NOT paused AND isfinite(next)%[2]s ORDER BY r.next, destination, key LIMIT %[3]s
) AS active`

func (p postgres) Upcoming(ctx context.Context, db DB, filter Filter, limit int) (u storage.Upcoming, err error) {
	access, err := p.scheduleAccess(ctx, db)
	if err != nil || !access.canRead {
		return storage.Upcoming{AccessDenied: access.hidesSchedules}, p.withHint(err)
	}
	var args queryArgs
	var soon, active string
	if !filter.Until.IsZero() {
		soon = " AND next < " + args.addTime(filter.Until)
	}
	statement := fmt.Sprintf(upcomingFormat, filter.nameCondition(&args), soon, args.add(limit, "bigint"))
	if err := p.queryRow(ctx, db, statement, args...).Scan(&u.Total, &active, &u.Now); err != nil {
		return u, err
	}
	err = json.Unmarshal([]byte(active), &u.Active)
	return u, err
}
