package main

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/timer"
)

type timersExplainCommand struct {
	Cron  []string `arg:"" help:"The cron expression or interval, in quotes."`
	Zone  *string  `help:"The time zone of the expression, such as Europe/Berlin. Default: the zone that the expression names, or else UTC." placeholder:"ZONE"`
	After *string  `help:"Show the runs after this time, such as \"2027-03-27 12:00\" in the schedule's zone. Default: now." placeholder:"TIME"`
	Most  int      `help:"How many runs to show, up to 1000." default:"10"`
}

func (timersExplainCommand) Help() string {
	return `It needs no broker and no database, and stores nothing. Exits with 2 if the expression is refused.

Examples:
  ladder timers explain '0 9 * * MON#2' --zone Europe/Berlin
  ladder timers explain '@every 2w from 2027-01-04 09:00'
  ladder timers explain '30 2 * * *' --zone Europe/Berlin --after 2027-03-27`
}

// An explainedSchedule has the next runs of an expression.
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
	schedule := timer.Recurring{Cron: c.Cron[0], Zone: valueOrZero(c.Zone)}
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
	t := newTable(out, "")
	t.row("run ("+e.Zone+")", "in UTC", "after the previous")
	for i, run := range e.Next {
		since := "-"
		if i > 0 {
			since = formatDuration(run.Sub(e.Next[i-1]))
		}
		t.row(run.Format("Mon 2006-01-02 15:04:05 MST"), run.UTC().Format(time.DateTime), since)
	}
	return t.Flush()
}
