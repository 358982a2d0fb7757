package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/ops"
)

type inspectCommand struct {
	Destinations []string      `help:"Destinations that must have a queue." placeholder:"DESTINATION"`
	Watch        bool          `help:"Repeat until interrupted."`
	Every        time.Duration `help:"The interval of --watch." default:"2s"`
}

func (inspectCommand) Help() string {
	return `Exits with 1 if there are findings. Each names the problem and its remedy.

With --database, it also reports overdue and unsendable timers, and stopped schedules. These do not change the exit code. If messages
are parked, it names up to ten schedules whose destination has no queue.

Examples:
  ladder inspect
  ladder inspect --destinations billing,email.delivery
  ladder inspect --watch
  ladder inspect --output json | jq '.findings[].code'`
}

// An inspection is the report about the broker, with the timers if a database is configured.
type inspection struct {
	*ops.Report
	Timers          *timersCheck     `json:"timers,omitempty"`
	ParkedSchedules []parkedSchedule `json:"parked_schedules,omitempty"`
}

func (c *inspectCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	o, _, err := flags.operator(func(config *ops.Config) { config.Destinations = c.Destinations })
	if err != nil {
		return err
	}
	defer o.Close()
	inspect := func() (inspection, error) {
		// Allow extra time, because detecting stuck dead letters can take twelve seconds.
		ctx, cancel := deadline.Within(ctx, flags.Timeout+30*time.Second)
		defer cancel()
		timers := make(chan *timersCheck, 1)
		go func() { timers <- flags.checkTimers(ctx) }()
		report, err := o.Inspect(ctx)
		if err != nil {
			cancel()
			return inspection{Timers: <-timers}, err
		}
		checked := <-timers
		return inspection{report, checked, flags.parkedSchedules(ctx, report, checked)}, nil
	}
	if c.Watch {
		return c.watch(ctx, flags, stdio, inspect)
	}
	report, err := inspect()
	if err != nil {
		return err
	}
	err = c.print(stdio.out, flags, report)
	if err == nil && len(report.Findings) > 0 {
		return errors.Join(errFindings, errReported)
	}
	return err
}

func (*inspectCommand) print(out io.Writer, flags *ladderFlags, report inspection) error {
	if flags.wantsJSON() {
		return writeJSON(out, report)
	}
	problems := report.Timers.problems()
	for _, s := range report.ParkedSchedules {
		problems = append(problems, s.problem())
	}
	err := printReport(out, report.Report, problems...)
	if err == nil && report.Timers != nil && len(problems) == 0 {
		_, err = fmt.Fprintln(out, "\nTimers and schedules were checked too, and have no problems.")
	}
	return err
}

// inspectToText runs one inspection for --watch, and returns the report or the error as text. An
// error does not end the watch, because the broker may come back.
func (c *inspectCommand) inspectToText(flags *ladderFlags, inspect func() (inspection, error)) string {
	var b strings.Builder
	report, err := inspect()
	if err == nil {
		err = c.print(&b, flags, report)
	}
	if err != nil {
		fmt.Fprintln(&b, "ladder:", flags.describeError(err))
	}
	return b.String()
}

// watch prints reports until ctx ends. On a terminal, each report replaces the previous one.
func (c *inspectCommand) watch(ctx context.Context, flags *ladderFlags, stdio streams, inspect func() (inspection, error)) error {
	if c.Every < 100*time.Millisecond {
		return fmt.Errorf("%w: --every %s: must be at least 100ms", errUsage, c.Every)
	}
	for ctx.Err() == nil {
		text := c.inspectToText(flags, inspect)
		if ctx.Err() != nil {
			break // text would only say that ctx was cancelled
		}
		if isTerminal(stdio.out) && !flags.wantsJSON() {
			fmt.Fprint(unescaped(stdio.out), "\x1b[H\x1b[2J")
		}
		if _, err := fmt.Fprint(stdio.out, text); err != nil {
			return err
		}
		select {
		case <-time.After(c.Every):
		case <-ctx.Done():
		}
	}
	return nil //nolint:nilerr // the user ended it
}

// printReport prints a report as text, followed by any problems with timers.
func printReport(out io.Writer, r *ops.Report, timerProblems ...string) error {
	fmt.Fprintf(out, "%s in %s, RabbitMQ %s, %s\n\n", r.Ladder, r.VHost, orUnknown(r.Broker.Version), r.Taken.Format(time.DateTime))
	t := newTable(out, "  ")
	t.row("level", "waits", "ready", "dead-lettering", "oldest", "leader")
	for _, level := range slices.Backward(r.Levels) {
		ready := formatWithUnacked(level.Ready, level.Unacknowledged)
		if !level.Exists {
			ready = "missing"
		}
		oldest := "-"
		if level.Oldest != nil {
			oldest = formatDuration(r.Taken.Sub(*level.Oldest).Round(time.Second))
		}
		t.row(fmt.Sprintf("%02d", level.K), formatLevelWait(level), ready, formatCount(level.DeadLettering), oldest, orUnknown(level.Leader))
	}
	if err := t.Flush(); err != nil {
		return err
	}
	if err := errors.Join(printEntryQueues(out, r), printWaiting(out, r), printSamples(out, r), printJournalStream(out, r.Journal)); err != nil {
		return err
	}
	if len(r.Destinations) > 0 {
		fmt.Fprintln(out)
		t := newTable(out, "  ")
		t.row("destination", "bound", "ready", "consumers", "failed")
		failed := map[string]int64{}
		for _, q := range r.FailedQueues {
			failed[q.Queue] = q.Ready + q.Unacknowledged
		}
		for _, d := range r.Destinations {
			name := d.Destination
			if name == "" {
				name = strconv.Quote(d.Key)
			}
			target := d.Target
			if d.ToExchange {
				target = "exchange " + target
			}
			if d.Isolated {
				target += " (isolated)"
			}
			t.row(name, target, formatCount(d.Ready), formatCount(d.Consumers), failed[ladder.FailedQueue(d.Target)])
		}
		if err := t.Flush(); err != nil {
			return err
		}
	}
	if len(r.Exchanges) > 0 {
		fmt.Fprintf(out, "\n  exchanges: %s\n", escapeControls(strings.Join(r.Exchanges, ", "), ""))
	}
	for _, note := range r.Notes {
		fmt.Fprintf(out, "\nNOTE: %s\n", escapeControls(note, ""))
	}
	printFindings(out, r, timerProblems...)
	return nil
}

// printEntryQueues prints the entry queues that have messages. An entry queue buffers due messages
// in front of a consumer's queue.
func printEntryQueues(out io.Writer, r *ops.Report) error {
	if len(r.Entries) == 0 {
		return nil
	}
	fmt.Fprintln(out)
	t := newTable(out, "  ")
	t.row("entry queue of", "messages", "stuck")
	for _, e := range r.Entries {
		stuck := "-"
		if e.Since != nil {
			stuck = "at least " + formatDuration(r.Taken.Sub(*e.Since))
		} else if e.Stuck {
			stuck = "yes"
		}
		target := cmp.Or(e.Target, e.Queue)
		if e.Exchange != "" {
			target = "exchange " + e.Exchange
		}
		t.row(target, e.Messages, stuck)
	}
	return t.Flush()
}

// printWaiting prints the totals of waiting and parked messages. Before that it lists any holding
// queues, in which messages wait for their whole delay on RabbitMQ 4.4.
func printWaiting(out io.Writer, r *ops.Report) error {
	if len(r.Holding) > 0 {
		fmt.Fprintln(out)
		t := newTable(out, "  ")
		t.row("holding queue", "messages", "delayed", "ready", "dead-lettering", "leader")
		for _, q := range r.Holding {
			t.row(strings.TrimPrefix(q.Queue, r.Ladder+"."), formatCount(q.Messages), formatCount(q.Delayed), formatCount(q.Ready), formatCount(q.DeadLettering), orUnknown(q.Leader))
		}
		if err := t.Flush(); err != nil {
			return err
		}
	}
	waiting := formatCount(&r.Waiting)
	if _, known := r.Held(); !known || len(r.Uncounted) > 0 {
		waiting = "at least " + waiting
	}
	if r.Stuck > 0 {
		waiting += fmt.Sprintf(" (%d stuck)", r.Stuck)
	}
	_, err := fmt.Fprintf(out, "\n  waiting %s, parked %s\n", waiting, formatWithUnacked(r.Parking.Ready, r.Parking.Unacknowledged))
	return err
}

// printSamples prints a sample of the ladder's parked (unroutable) messages, and then the counts
// and a sample for each sibling. A sibling is a ladder with the same name, but a different time
// unit or number of levels.
func printSamples(out io.Writer, r *ops.Report) (err error) {
	if len(r.Parking.Sample) > 0 {
		err = printParked(out, r.Parking.Sample, "  ")
	}
	for _, sibling := range r.Siblings {
		fmt.Fprintf(out, "\n  in %s: waiting %s, parked %s\n", sibling.Name, formatCount(sibling.Waiting), formatCount(sibling.Parking.Ready))
		if len(sibling.Parking.Sample) > 0 {
			err = errors.Join(err, printParked(out, sibling.Parking.Sample, "  "))
		}
	}
	return err
}

// printJournalStream prints the length, retention and replicas of the journal stream, if any.
func printJournalStream(out io.Writer, j *ops.JournalStream) error {
	if j == nil {
		return nil
	}
	facts := []string{"batches of notes " + formatCount(j.Batches)}
	if j.MaxAge > 0 {
		facts = append(facts, "kept for "+formatDuration(j.MaxAge))
	}
	if j.MaxBytes > 0 {
		facts = append(facts, fmt.Sprintf("up to %.6g MiB", float64(j.MaxBytes)/(1<<20)))
	}
	if len(j.Members) > 0 {
		facts = append(facts, fmt.Sprintf("replicas running %d of %d", len(j.Online), len(j.Members)))
	}
	_, err := fmt.Fprintf(out, "\n  journal: %s\n", strings.Join(facts, ", "))
	return err
}

// formatLevelWait formats the TTL of a level's queue, and adds the expected TTL if the two differ.
func formatLevelWait(level ops.Level) string {
	if level.TTL != nil && *level.TTL != level.Wait {
		return formatDuration(*level.TTL) + ", not " + formatDuration(level.Wait)
	}
	return formatDuration(level.Wait)
}

func printFindings(out io.Writer, r *ops.Report, timerProblems ...string) {
	printProblems(out, r.Findings, r.Unseen)
	for _, problem := range timerProblems {
		fmt.Fprintf(out, "\n%s\n", problem)
	}
	if len(r.Findings) == 0 && len(r.Unseen) == 0 && len(timerProblems) == 0 {
		fmt.Fprintln(out, "\nAll is well.")
	}
}

func printProblems(out io.Writer, findings []ops.Finding, unseen []string) {
	var last string
	for _, f := range findings {
		if f.Remedy == last {
			f.Remedy = "The remedy is the same."
		} else {
			last = f.Remedy
		}
		fmt.Fprintf(out, "\n%s %s: %s\n  %s\n  %s\n", strings.ToUpper(string(f.Severity)), f.Code, escapeControls(f.Object, ""), escapeControls(f.Problem, ""), escapeControls(f.Remedy, ""))
	}
	for _, u := range unseen {
		fmt.Fprintf(out, "\nNOT SEEN: %s\n", escapeControls(u, ""))
	}
}

func hasFinding(findings []ops.Finding, code ops.Code) bool {
	return slices.ContainsFunc(findings, func(f ops.Finding) bool { return f.Code == code })
}

func formatCount(n *int64) string {
	if n == nil {
		return "?"
	}
	return strconv.FormatInt(*n, 10)
}

func formatWithUnacked(ready *int64, unacked int64) string {
	if unacked == 0 {
		return formatCount(ready)
	}
	return fmt.Sprintf("%s + %d being read", formatCount(ready), unacked)
}

func orUnknown(s string) string {
	if s == "" {
		return "?"
	}
	return s
}

type verifyCommand struct {
	Destinations []string `help:"Destinations that must have a queue." placeholder:"DESTINATION"`
	Warnings     bool     `help:"Also fail on warnings." default:"true" negatable:""`
	Exchange     []string `help:"An exchange of yours that must be connected to the ladder. Can be repeated." placeholder:"NAME" sep:"none"`
}

func (verifyCommand) Help() string {
	return `Exits with 0 if there are no findings. Otherwise it prints them and exits with 1. It also prints the checks that it skipped, for
example because it has no management API. Skipped checks do not change the exit code.

Examples:
  ladder verify --destinations billing
  ladder verify --no-warnings`
}

func (c *verifyCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	o, _, err := flags.operator(func(config *ops.Config) { config.Destinations, config.Exchanges = c.Destinations, c.Exchange })
	if err != nil {
		return err
	}
	defer o.Close()
	report, err := o.Survey(ctx)
	if err != nil {
		return err
	}
	atLeast := ops.Error
	if c.Warnings {
		atLeast = ops.Warning
	}
	bad := report.Has(atLeast)
	if flags.wantsJSON() {
		if err := writeJSON(stdio.out, map[string]any{"ok": !bad, "findings": report.Findings, "unseen": report.Unseen}); err != nil {
			return err
		}
	} else if bad || len(report.Unseen) > 0 {
		printFindings(stdio.out, report)
	}
	if bad {
		return errors.Join(errFindings, errReported)
	}
	return nil
}
