package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/alecthomas/kong"
	"github.com/jackc/pgx/v5"

	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/sheet"
	"github.com/rabbitladder/ladder/internal/text/timerroute"
	"github.com/rabbitladder/ladder/ops"
	"github.com/rabbitladder/ladder/timer"
)

type timersSchedulesCommand struct {
	Destination *string `arg:"" optional:"" help:"The destination. Default: all."`
	Prefix      string  `help:"Only schedules whose keys begin with this."`
	Search      *string `help:"Only schedules whose keys contain this text. Letter case does not matter." placeholder:"TEXT"`
	Stopped     bool    `help:"Only schedules that are paused or overdue."`
	Most        int     `help:"The most schedules to list. With -o json or -o csv, the default is all." default:"100" aliases:"limit"`
	timersExchangeFlag
}

func (timersSchedulesCommand) Help() string {
	return `Programs create schedules with Repeat or RelayConfig.Jobs. The column "zone" shows the time zone of the cron expression, but the
next runs are shown in this machine's zone. A schedule is active, paused, overdue (a run has been due for over a minute) or
unreadable (this command does not understand it). The column "kind" marks the schedules from RelayConfig.Jobs, if there are any.

Examples:
  ladder timers schedules
  ladder timers schedules --stopped
  ladder timers schedules reports --prefix digest: -o csv > schedules.csv`
}

type listedSchedule struct {
	Destination string `json:"destination"`
	exchangeFields
	timer.ScheduleEntry
	State string `json:"state"`
}

func newListedSchedule(destination string, e timer.ScheduleEntry) listedSchedule {
	for i, next := range e.Next {
		e.Next[i] = next.Local()
	}
	state := "active"
	switch {
	case e.Paused:
		state = "paused"
	case e.Error != "":
		state = "unreadable"
	case e.Overdue:
		state = "overdue"
	}
	return listedSchedule{destination, exchangeFieldsOf(destination), e, state}
}

func (c *timersSchedulesCommand) Run(ctx context.Context, flags *ladderFlags, parsed *kong.Context, stdio streams) error {
	limit, err := rowLimit(c.Most, flags, parsed)
	destination, destinationErr := c.storedOrAll(c.Destination)
	if err := cmp.Or(err, destinationErr, checkNotBlank("search", c.Search)); err != nil {
		return err
	}
	var found, overdue, unreadable bool
	options := timer.ListOptions{Prefix: c.Prefix, Contains: optional.OrZero(c.Search), Stopped: c.Stopped}
	err = pagedList[timer.ScheduleEntry, listedSchedule]{
		pluralNoun:  "schedules",
		destination: destination,
		options:     options,
		limit:       limit,
		fetchPage:   (*timer.Timers).Schedules,
		key:         func(e timer.ScheduleEntry) string { return e.Key },
		row: func(destination string, e timer.ScheduleEntry) listedSchedule {
			s := newListedSchedule(destination, e)
			found = true
			overdue = overdue || s.Overdue
			unreadable = unreadable || s.Error != ""
			return s
		},
		print: func(out io.Writer, list iter.Seq[listedSchedule]) error { return printSchedules(out, flags, list) },
	}.run(ctx, flags, stdio)
	if err != nil {
		return err
	}
	if !found {
		printExchangeHint(ctx, flags, stdio, destination)
	}
	if overdue {
		printProse(stdio.err, "A schedule is overdue. Check that a relay is running, and read its log.")
	}
	if unreadable {
		printProse(stdio.err, "This version cannot read a schedule. If a newer program has written it, upgrade this command and the relays.")
	}
	return nil
}

func printSchedules(out io.Writer, flags *ladderFlags, list iter.Seq[listedSchedule]) error {
	switch {
	case flags.wantsJSON():
		return writeJSONList(out, list, func(s listedSchedule) listedSchedule { return s })
	case flags.wantsCSV():
		heading := []string{"destination", "key", "cron", "zone", "skip_late_seconds", "state", "error", "next", "next_zone", "second", "second_zone", "third", "third_zone", "job", "exchange", "routing_key"}
		return sheet.WriteAll(sheet.New(unescaped(out), heading, listedSchedule.csvRecord), list)
	}
	columns := []column{
		nameColumn("destination", 0),
		{title: "key", minWidth: 20},
		{title: "kind", minor: 2, isOptional: true},
		{title: "cron", minor: 1, minWidth: 16, isPreview: true},
		{title: "zone", minor: 2},
		{title: "skip late", minor: 4},
		{title: "state"},
		{title: "next run (this machine's zone)", shortTitle: "next run"},
		{isPipedOnly: true},
		{title: "then", minor: 5},
		{title: "error", minor: 3, minWidth: 20},
	}
	return writeTable(out, list, "There are no such schedules.", columns, listedSchedule.tableRow)
}

func (s listedSchedule) csvRecord() []string {
	skipLate := strconv.FormatFloat(s.SkipLate.Seconds(), 'f', -1, 64)
	record := []string{s.Destination, s.Key, s.Cron, s.Zone, skipLate, s.State, s.Error}
	var runs [3]time.Time
	copy(runs[:], s.Next)
	for _, at := range runs {
		clock, zone := sheet.Time(at, time.Local)
		record = append(record, clock, zone)
	}
	record = append(record, strconv.FormatBool(s.Job))
	return s.appendTo(record...)
}

// tableRow returns the schedule's row in the table. Each time has its own zone abbreviation,
// because daylight saving time can begin or end between two runs.
func (s listedSchedule) tableRow() []any {
	layout := "2006-01-02 15:04 MST"
	if slices.ContainsFunc(s.Next, func(at time.Time) bool { return at.Second() != 0 }) {
		layout = "2006-01-02 15:04:05 MST"
	}
	runs := make([]string, len(s.Next))
	for i, at := range s.Next {
		runs[i] = at.Format(layout)
	}
	skipLate := "-"
	if s.SkipLate > 0 {
		skipLate = formatDuration(s.SkipLate)
	}
	then := cmp.Or(strings.Join(runs[1:], ", "), "-")
	when := commandline.FromNow(time.Until(s.Next[0]))
	state := cell{text: s.State}
	next := cell{text: runs[0], short: when}
	if s.Paused {
		state.style = warn
		next.short = "none"
	} else if s.Overdue || s.Error != "" {
		state.style = bad
	}
	kind := cell{}
	if s.Job {
		kind.text = "job"
	}
	return []any{timerroute.Describe(s.Destination), s.Key, kind, s.Cron, s.Zone, skipLate, state, next, when, then, errorCell(s.Error)}
}

// printSchedulesHint tells the user if recurring schedules also match the selection, because the
// commands for single timers leave schedules out. Errors are ignored, because those commands must
// also work in a database without the table of schedules.
func printSchedulesHint(ctx context.Context, flags *ladderFlags, stdio streams, destination string, options timer.ListOptions) {
	options.Limit = 1
	_ = flags.withTimers(ctx, func(ctx context.Context, timers *timer.Timers, db *pgx.Conn) error {
		found, err := timers.Schedules(ctx, db, destination, options)
		if len(found) > 0 {
			printProse(stdio.err, fmt.Sprintf("There are matching schedules, which this command leaves out: see %s.", timersCommandFor("timers schedules", destination)))
		}
		return err
	})
}

// scheduleArguments name a schedule, and say why it is changed.
type scheduleArguments struct {
	Destination string `arg:"" help:"The destination of the schedule."`
	Key         string `arg:"" help:"The key of the schedule."`
	timersExchangeFlag
	noteFlag
}

func (a *scheduleArguments) name() string {
	return fmt.Sprintf("schedule %q for %s", a.Key, timerroute.Describe(a.stored(a.Destination)))
}

// A scheduleChange is a method of Timers, such as PauseRepeat. It takes a destination and a key,
// and reports whether that schedule exists.
type scheduleChange func(*timer.Timers, context.Context, timer.DB, string, string) (bool, error)

func (a *scheduleArguments) apply(ctx context.Context, flags *ladderFlags, stdio streams, kind ops.ActionKind, change scheduleChange, done string) error {
	var found bool
	err := flags.changeTimers(ctx, func(ctx context.Context, timers *timer.Timers, db timer.DB) (err error) {
		found, err = change(timers, ctx, db, a.stored(a.Destination), a.Key)
		return err
	})
	if err != nil {
		return err
	}
	if found {
		action := timersAction{kind: kind, filter: "the " + a.name(), note: a.Note, count: 1}
		defer flags.recordTimersAction(ctx, action)
	} else {
		done = fmt.Sprintf("There is no %s. %s lists the schedules.", a.name(), commandline.For("timers schedules"))
		defer printExchangeHint(ctx, flags, stdio, a.stored(a.Destination))
	}
	outcome := timersOutcome{text: done, json: map[string]bool{"found": found}, failed: !found}
	return outcome.print(flags, stdio)
}

type timersRunCommand struct {
	scheduleArguments
	Yes bool `help:"Skip the confirmation."`
}

func (timersRunCommand) Help() string {
	return `Sends one extra run, also for a paused schedule. The regular runs stay as they are. Exits with 1 if there is no such schedule.

The added run has an empty span, which is the period that a run stands for. A handler that processes the data of that period
therefore finds nothing to do.

Examples:
  ladder timers run reports digest:42`
}

func (c *timersRunCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	prompt := confirmPrompt{action: fmt.Sprintf("Send an extra run of the %s now", c.name()), answer: "run", skip: c.Yes}
	if err := prompt.askAboutTimers(ctx, flags, stdio); err != nil {
		return err
	}
	return c.apply(ctx, flags, stdio, "run schedule", (*timer.Timers).RunNow, "An extra run is due now, and a relay will send it. The regular runs stay as they are.")
}

type timersPauseCommand struct {
	scheduleArguments
	ignoredYesFlag
}

func (timersPauseCommand) Help() string {
	return `The pause lasts until "ladder timers resume", even if a program calls Repeat. Runs that are already on their way still arrive.
Exits with 1 if there is no such schedule.

Examples:
  ladder timers pause reports digest:42`
}

func (c *timersPauseCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	return c.apply(ctx, flags, stdio, "pause schedule", (*timer.Timers).PauseRepeat, `The schedule is paused until "ladder timers resume". Runs that are already on their way still arrive.`)
}

type timersResumeCommand struct {
	scheduleArguments
	ignoredYesFlag
}

const missedRunsHint = "If it has missed runs, one run comes at once for all of them, unless SkipLate drops it."

func (timersResumeCommand) Help() string {
	return `The schedule runs again. ` + missedRunsHint + `
Exits with 1 if there is no such schedule.

Examples:
  ladder timers resume reports digest:42`
}

func (c *timersResumeCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	return c.apply(ctx, flags, stdio, "resume schedule", (*timer.Timers).ResumeRepeat, "The schedule is active. "+missedRunsHint)
}

type timersEndCommand struct {
	scheduleArguments
	Yes bool `help:"Skip the confirmation."`
}

const recreatedHint = "A program that calls Repeat at its start creates it again."

func (timersEndCommand) Help() string {
	return `The schedule and its unsendable runs are deleted. ` + recreatedHint + `
So does a relay that has it in RelayConfig.Jobs. Use "ladder timers pause" to stop such a schedule.
Runs that are already on their way still arrive.
Exits with 1 if there is no such schedule.

Examples:
  ladder timers end reports digest:42`
}

func (c *timersEndCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	isJob, err := c.isJob(ctx, flags)
	if err != nil {
		return withNothingChanged(err)
	}
	hint := recreatedHint
	if isJob {
		hint = "The job will return while a relay has it in its list."
		fmt.Fprintln(stdio.err, "This schedule is a job. It returns within a minute while a relay has it in RelayConfig.Jobs.")
		fmt.Fprintf(stdio.err, "To stop its runs, pause it instead: %s.\n", timersCommandFor("timers pause", c.stored(c.Destination), c.Key))
	}
	prompt := confirmPrompt{action: "Delete the " + c.name() + " and its unsendable runs", answer: "end", skip: c.Yes}
	if err := prompt.askAboutTimers(ctx, flags, stdio); err != nil {
		return err
	}
	return c.apply(ctx, flags, stdio, "end schedule", (*timer.Timers).EndRepeat, "The schedule and its unsendable runs are deleted. "+hint)
}

// isJob reports whether the schedule exists and belongs to a relay's list of jobs.
func (a *scheduleArguments) isJob(ctx context.Context, flags *ladderFlags) (isJob bool, err error) {
	err = flags.withTimers(ctx, func(ctx context.Context, timers *timer.Timers, db *pgx.Conn) error {
		found, err := timers.Schedules(ctx, db, a.stored(a.Destination), timer.ListOptions{Prefix: a.Key, Limit: 1})
		isJob = slices.ContainsFunc(found, func(e timer.ScheduleEntry) bool { return e.Key == a.Key && e.Job })
		return err
	})
	return isJob, err
}

type timersExplainCommand struct {
	Cron  []string `arg:"" help:"The cron expression or interval, in quotes."`
	Zone  *string  `help:"The time zone of the expression, such as Europe/Berlin. Default: the zone that the expression names, or else UTC." placeholder:"ZONE"`
	After *string  `help:"Show the runs after this time, such as \"2027-03-27 12:00\" in the schedule's zone. Default: now." placeholder:"TIME"`
	Most  int      `help:"How many runs to show, up to 1000." default:"10" aliases:"limit"`
}

func (timersExplainCommand) Help() string {
	return `It needs no broker and no database, and stores nothing. Exits with 2 if the expression is refused.

Examples:
  ladder timers explain '0 9 * * MON#2' --zone Europe/Berlin
  ladder timers explain '@every 2w from 2027-01-04 09:00'
  ladder timers explain '30 2 * * *' --zone Europe/Berlin --after 2027-03-27`
}

// An explainedSchedule lists the next times at which a cron expression fires.
type explainedSchedule struct {
	Cron string      `json:"cron"`
	Zone string      `json:"zone"`
	Next []time.Time `json:"next"`
}

func (c *timersExplainCommand) Run(flags *ladderFlags, stdio streams) error {
	e, err := c.explain()
	if err != nil {
		return fmt.Errorf("%w: %s", errUsage, strings.TrimPrefix(err.Error(), "ladder: "))
	}
	if flags.wantsJSON() {
		return writeJSON(stdio.out, e)
	}
	return e.print(stdio.out)
}

func (c *timersExplainCommand) explain() (e explainedSchedule, err error) {
	switch {
	case len(c.Cron) > 1:
		return e, errors.New("put the expression in quotes, such as '0 9 * * MON', or the shell replaces each * by the names of files")
	case c.Zone != nil && strings.TrimSpace(*c.Zone) == "":
		return e, fmt.Errorf("--zone %q: must not be empty", *c.Zone)
	case c.Most < 1 || c.Most > 1000:
		return e, fmt.Errorf("--most %d: must be from 1 to 1000", c.Most)
	}
	schedule := timer.Recurring{Cron: c.Cron[0], Zone: optional.OrZero(c.Zone)}
	runs, err := schedule.NextRuns(time.Now(), c.Most)
	if err != nil {
		return e, err
	}
	zone := runs[0].Location()
	if c.After != nil {
		after, err := commandline.ParseTime(*c.After, zone)
		if err != nil {
			return e, fmt.Errorf("--after %w", err)
		}
		if runs, err = schedule.NextRuns(after, c.Most); err != nil {
			return e, err
		}
	}
	runs = slices.DeleteFunc(runs, func(run time.Time) bool { return run.Year() > 9999 }) // Time.MarshalJSON rejects such years
	return explainedSchedule{schedule.Cron, zone.String(), runs}, nil
}

// print lists the runs with the time between them, which reveals uneven steps and skipped months.
func (e explainedSchedule) print(out io.Writer) error {
	columns := []column{
		{title: "run (" + e.Zone + ")"},
		{title: "in UTC", minor: 2},
		{title: "after the previous", minor: 1},
	}
	t := newTable(out, "", columns...)
	for i, run := range e.Next {
		since := "-"
		if i > 0 {
			since = formatDuration(run.Sub(e.Next[i-1]))
		}
		t.row(run.Format("Mon 2006-01-02 15:04:05 MST"), run.UTC().Format(time.DateTime), since)
	}
	return t.Flush()
}
