package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops"
	"github.com/rabbitladder/ladder/timer"
)

const (
	// timersCheckTimeout keeps an unresponsive database from delaying the report of "inspect".
	timersCheckTimeout = 3 * time.Second
	// databaseRetryInterval is the pause between attempts to reach a database that is down.
	databaseRetryInterval = 500 * time.Millisecond
)

// A timersCheck has the status of timers and schedules, or the reason why it is unknown.
type timersCheck struct {
	*timer.Status
	// MissingIndexes has the SQL statements for the indexes that Migrate has left to the operator.
	MissingIndexes []string `json:"missing_indexes,omitempty"`
	Error          string   `json:"error,omitempty"`
}

// checkTimers reads the status of the timers. It returns nil if no database is configured. If
// isPatient is true, it keeps trying to reach the database until --timeout has passed.
func (f *ladderFlags) checkTimers(ctx context.Context, isPatient bool) *timersCheck {
	if f.Database == "" {
		return nil
	}
	limit := min(f.Timeout, timersCheckTimeout)
	if isPatient {
		limit = f.Timeout
	}
	end := time.Now().Add(limit)
	ctx, cancel := context.WithDeadline(ctx, end)
	defer cancel()
	why := fmt.Sprintf("the database has not answered within %s", limit)
	for {
		var status timer.Status
		var statements []string
		err := f.withTimers(ctx, func(ctx context.Context, timers *timer.Timers, db *pgx.Conn) (err error) {
			if status, err = timers.Status(ctx, db); err != nil {
				return err
			}
			statements, err = inside.Of(timers).MissingIndexes(ctx, timers, db)
			return err
		})
		if err == nil {
			return &timersCheck{Status: &status, MissingIndexes: statements}
		}
		if time.Now().Before(end) { // otherwise the previous attempt's error says more
			why = redactPasswords(f.describeError(err), false)
		}
		if !isPatient || !isDatabaseDown(err) || await.Sleep(ctx, databaseRetryInterval) != nil {
			return &timersCheck{Error: why}
		}
	}
}

// isDatabaseDown reports whether an error of withTimers can end by itself, as after a restart.
func isDatabaseDown(err error) bool {
	if answer, ok := errors.AsType[*pgconn.PgError](err); ok {
		const (
			connectionException   = "08"
			insufficientResources = "53"
			operatorIntervention  = "57"
		)
		isOfClass := func(class string) bool { return strings.HasPrefix(answer.Code, class) }
		return isOfClass(connectionException) || isOfClass(insufficientResources) || isOfClass(operatorIntervention)
	}
	return errors.Is(err, errDatabaseUnreachable)
}

// uncheckedProblems keeps a status from passing although the timers could not be read.
func (c *timersCheck) uncheckedProblems() []ops.Finding {
	if c == nil || c.Status != nil {
		return nil
	}
	return []ops.Finding{{
		Severity: ops.Error,
		Code:     "timers-unchecked",
		Object:   "timers",
		Problem:  "The timers can't be read, so relays may be sending none: " + c.Error,
		Remedy:   "Check the database, --database and --schema.",
	}}
}

func (c *timersCheck) problems() (all []ops.Finding) {
	if c == nil || c.Status == nil {
		return nil
	}
	commands := map[ops.Code]string{
		overview.TimersOverdue:    "`ladder timers schedules --stopped` shows overdue schedules.",
		overview.TimersUnsendable: "`ladder timers list --unsendable` shows why.",
		overview.SchedulesPaused:  "See `ladder timers schedules --stopped`. `ladder timers resume DESTINATION KEY` ends a pause.",
	}
	if hint := c.backoffHint(); hint != "" {
		commands[overview.TimersOverdue] += " " + hint
	}
	for _, f := range overview.TimerProblems(c.Overdue, c.Unsendable, c.Paused, c.SchedulesBlocked) {
		if command, ok := commands[f.Code]; ok {
			f.Remedy += " " + command
		}
		all = append(all, f)
	}
	return all
}

// backoffHint says what to do about timers that wait long for another attempt, if there are any.
func (c *timersCheck) backoffHint() string {
	if c == nil || c.Status == nil || c.BackingOff == 0 {
		return ""
	}
	return "Publishing keeps failing for " + pluralize(int(c.BackingOff), "timer") +
		", and `ladder timers list --until 0s` shows why. Remove the cause, then run `ladder timers resend DESTINATION`."
}

// migrateHint says what to do about outdated tables, which are a problem only with schedules.
func (c *timersCheck) migrateHint() string {
	if c == nil || c.Status == nil || !c.NeedsMigrate {
		return ""
	}
	return "The timer tables are outdated. Schedules work only after you have called Migrate of package timer as the tables' owner."
}

// printMissingIndexes does not wrap the statements, so that they can be copied.
func (c *timersCheck) printMissingIndexes(out io.Writer) {
	if c == nil || len(c.MissingIndexes) == 0 {
		return
	}
	printParagraph(out, cell{text: "NOTE"}, "Migrate has left out an index, because its table was large or busy. Timers work without it, but more slowly. "+
		"As the tables' owner, run each of these statements outside a transaction:")
	for _, statement := range c.MissingIndexes {
		fmt.Fprintln(out, "  "+statement)
	}
}

func (c *timersCheck) unseen() []string {
	switch {
	case c == nil:
	case c.Status == nil:
		return []string{"timers could not be checked: " + c.Error}
	case c.SchedulesUnseen:
		return []string{"schedules, because the database user may not read them. `ladder timers schedules` says what to grant."}
	}
	return nil
}

// maxParkedSchedules limits how many schedules a report names.
const maxParkedSchedules = 10

// A parkedSchedule is a recurring timer whose messages go to the parking queue, because no queue is
// bound to their destination. Usually the consumer was removed, but the schedule was not.
type parkedSchedule struct {
	Destination string `json:"destination"`
	Key         string `json:"key"`
}

func (s parkedSchedule) problem() ops.Finding {
	return ops.Finding{
		Severity: ops.Warning,
		Code:     "schedule-parked",
		Object:   "schedule " + s.Key,
		Problem:  fmt.Sprintf("The runs of schedule %q for %s find no queue, and are parked.", s.Key, s.Destination),
		Remedy:   "Start a consumer for them. If no program needs the schedule any more, run " + commandline.For("timers end", s.Destination, s.Key) + ".",
	}
}

// leadsToExchange reports whether the destination of a schedule or a parked message stands for a
// user's exchange. Such a destination needs no queue.
func leadsToExchange(destination string) bool {
	_, isAddress := entry.ParseExchangeAddress(destination)
	return isAddress || isForExchange(destination)
}

// parkedSchedules finds the schedules whose destination has no queue. It looks for their messages
// in the report's sample of parked messages. It also searches the database, provided that messages
// are parked, the database works and the bindings are known.
func (f *ladderFlags) parkedSchedules(ctx context.Context, r *ops.Report, timers *timersCheck) (all []parkedSchedule) {
	isBound := func(destination string) bool {
		matches := func(d ops.Destination) bool { return d.Destination == destination }
		return leadsToExchange(destination) || slices.ContainsFunc(r.Destinations, matches)
	}
	add := func(s parkedSchedule) {
		if len(all) < maxParkedSchedules && !slices.Contains(all, s) {
			all = append(all, s)
		}
	}
	for _, p := range r.Parking.Sample {
		if key, isRun := p.Message.Headers["recurring-key"].(string); isRun && !isBound(p.PublishedFor) {
			add(parkedSchedule{p.PublishedFor, key})
		}
	}
	// A hand-made binding, such as one with wildcards, can match destinations that isBound misses.
	hasPatterns := slices.ContainsFunc(r.Destinations, func(d ops.Destination) bool {
		return d.Destination == "" || strings.ContainsAny(d.Destination, "*#")
	})
	bindingsKnown := r.Destinations != nil && !hasPatterns
	databaseWorks := timers != nil && timers.Status != nil
	if optional.OrZero(r.Parking.Ready) == 0 || !bindingsKnown || !databaseWorks {
		return all
	}
	ctx, cancel := context.WithTimeout(ctx, min(f.Timeout, timersCheckTimeout))
	defer cancel()
	// Ignore database errors, because checkTimers already reports them.
	_ = f.withTimers(ctx, func(ctx context.Context, timers *timer.Timers, db *pgx.Conn) error {
		destinations, err := timers.Destinations(ctx, db)
		for _, destination := range slices.DeleteFunc(destinations, isBound) {
			entries, err := timers.Schedules(ctx, db, destination, timer.ListOptions{Limit: maxParkedSchedules})
			if err != nil || len(all) == maxParkedSchedules {
				return err
			}
			for _, e := range entries {
				if !e.Paused {
					add(parkedSchedule{destination, e.Key})
				}
			}
		}
		return err
	})
	return all
}
