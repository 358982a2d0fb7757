package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/alecthomas/kong"
	"github.com/jackc/pgx/v5"

	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/sheet"
	"github.com/rabbitladder/ladder/timer"
)

type timersSchedulesCommand struct {
	Destination string  `arg:"" optional:"" help:"The destination. Default: all."`
	Prefix      string  `help:"Only schedules whose keys begin with this."`
	Search      *string `help:"Only schedules whose keys contain this text. Letter case does not matter." placeholder:"TEXT"`
	Stopped     bool    `help:"Only schedules that are paused or overdue."`
	Most        int     `help:"The most schedules to list. With -o csv, the default is all." default:"100"`
}

func (timersSchedulesCommand) Help() string {
	return `Programs create schedules with Repeat. The column "zone" shows the time zone of the cron expression, but the next runs
are shown in this machine's zone. A schedule is active, paused, overdue (a run has been due for over a minute) or unreadable
(this command does not understand it).

Examples:
  ladder timers schedules
  ladder timers schedules --stopped
  ladder timers schedules reports --prefix digest: -o csv > schedules.csv`
}

// A listedSchedule is a row of the list of schedules.
type listedSchedule struct {
	Destination string `json:"destination"`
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
	return listedSchedule{destination, e, state}
}

func (c *timersSchedulesCommand) Run(ctx context.Context, flags *ladderFlags, parsed *kong.Context, stdio streams) error {
	limit, err := rowLimit(c.Most, flags, parsed)
	if err := cmp.Or(err, checkNotBlank("search", c.Search)); err != nil {
		return err
	}
	var overdue, unreadable bool
	options := timer.ListOptions{Prefix: c.Prefix, Contains: valueOrZero(c.Search), Stopped: c.Stopped}
	err = pagedList[timer.ScheduleEntry, listedSchedule]{
		pluralNoun: "schedules", destination: c.Destination, options: options, limit: limit,
		fetchPage: (*timer.Timers).Schedules,
		key:       func(e timer.ScheduleEntry) string { return e.Key },
		row: func(destination string, e timer.ScheduleEntry) listedSchedule {
			s := newListedSchedule(destination, e)
			overdue, unreadable = overdue || s.Overdue, unreadable || s.Error != ""
			return s
		},
		print: func(out io.Writer, list iter.Seq[listedSchedule]) error { return printSchedules(out, flags, list) },
	}.run(ctx, flags, stdio)
	if err != nil {
		return err
	}
	if overdue {
		fmt.Fprintln(stdio.err, "A schedule is overdue. Check that a relay is running, and read its log.")
	}
	if unreadable {
		fmt.Fprintln(stdio.err, "This version cannot read a schedule. If a newer program has written it, upgrade this command and the relays.")
	}
	return nil
}

func printSchedules(out io.Writer, flags *ladderFlags, list iter.Seq[listedSchedule]) error {
	switch {
	case flags.wantsJSON():
		return writeJSONList(out, list, func(s listedSchedule) listedSchedule { return s })
	case flags.wantsCSV():
		heading := []string{"destination", "key", "cron", "zone", "skip_late_seconds", "state", "error", "next", "next_zone", "second", "second_zone", "third", "third_zone"}
		return sheet.WriteAll(sheet.New(unescaped(out), heading, listedSchedule.csvRecord), list)
	}
	heading := []any{"destination", "key", "cron", "zone", "skip late", "state", "next run (this machine's zone)", "", "then", "error"}
	return writeTable(newTable(out, ""), list, "There are no such schedules.", heading, listedSchedule.tableRow)
}

func (s listedSchedule) csvRecord() []string {
	record := []string{s.Destination, s.Key, s.Cron, s.Zone, strconv.FormatFloat(s.SkipLate.Seconds(), 'f', -1, 64), s.State, s.Error}
	var runs [3]time.Time
	copy(runs[:], s.Next)
	for _, at := range runs {
		clock, zone := sheet.Time(at, time.Local)
		record = append(record, clock, zone)
	}
	return record
}

// tableRow names the zone with each time, because daylight saving time can change between two runs.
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
	return []any{s.Destination, s.Key, s.Cron, s.Zone, skipLate, s.State, runs[0], commandline.FromNow(time.Until(s.Next[0])), then, errorCell(s.Error)}
}

// printSchedulesHint prints a hint if schedules match options, because the commands for single
// timers ignore schedules. It ignores errors, because those commands must also work in a database
// without the table of schedules.
func printSchedulesHint(ctx context.Context, flags *ladderFlags, stdio streams, destination string, options timer.ListOptions) {
	options.Limit = 1
	_ = flags.withTimers(ctx, func(ctx context.Context, timers *timer.Timers, db *pgx.Conn) error {
		found, err := timers.Schedules(ctx, db, destination, options)
		if len(found) > 0 {
			fmt.Fprintf(stdio.err, "There are matching schedules, which this command leaves out: see %s.\n", commandline.For("timers schedules", destination))
		}
		return err
	})
}
