package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/timerlines"
	"github.com/rabbitladder/ladder/internal/text/timerroute"
	"github.com/rabbitladder/ladder/timer"
)

type timersScheduleCommand struct {
	Destination *string  `arg:"" optional:"" help:"The destination of the timers. Default: the one in each line, as in an export."`
	File        *string  `arg:"" optional:"" help:"A file in UTF-8 with one JSON object on each line. Default: the standard input."`
	IfAbsent    bool     `help:"Keep timers that wait or are unsendable, instead of replacing them."`
	Deadline    timeFlag `help:"The deadline of the lines that have none, such as \"2027-01-02 15:04\" in this machine's zone." placeholder:"TIME"`
	timersExchangeFlag
	noteFlag
	ignoredYesFlag

	destination string // as it is stored; empty if the lines name theirs
}

// importCounts is the result of an import, as JSON.
type importCounts struct {
	Kept         int `json:"kept"`
	Replaced     int `json:"replaced"`
	Scheduled    int `json:"scheduled"`
	PastDeadline int `json:"past_deadline,omitzero"`
}

func (timersScheduleCommand) Help() string {
	return `Each line is a timer. It needs a key, and either "at" or "delay":

  ` + timerlines.Example + `
  {"key": 7, "at": "2027-01-02 15:04", "body": {"id": 7}, "headers": {"tenant": "a"}}

A key is text or a whole number: 7 and "7" are the same key. A body is text, an object or an array. An object or an array is sent
as you wrote it, with the content type application/json. Text has no content type. Set "content_type" for another one.
For a binary body, set "body_base64" in place of "body".

"deadline" is a time like "at". From then on, consumers send the message to their failed queue instead of handling it.
A date alone as a deadline means the start of that day.

Two lines can have the same key only if the first has "delay": "0s", and you don't pass --if-absent.

A time without an offset is in this machine's zone, and must not be in the past. If a line is wrong, nothing is stored. The limits are
100000 timers and 64 MiB of input, 64 KiB for a body and 366 days for a delay.

A timer replaces a waiting or unsendable one with the same key, so this is also how you correct an unsendable timer. The new message
has a new identifier. If an earlier attempt has delivered the old one, consumers get both. Once a timer is being sent or has been sent,
its key is free again. If you then repeat the command, the message is sent a second time, even with --if-absent.

` + notReplacedHint + `

The lines of "ladder timers list --export" name their "destination", or their "exchange" and "routing_key". They have a "message_id",
which the message keeps. Such a line can be overdue, and exceed the limits for a body and a delay. It is skipped while its message is
stored, so remove its "message_id", "attempts", "error" and "unsendable" if it should replace that message.

Examples:
  ladder timers schedule reminders timers.jsonl
  ladder timers schedule reminders --if-absent < timers.jsonl
  ladder timers schedule < export.jsonl`
}

// maxTimersInputBytes matches the size limit of ScheduleMany.
const maxTimersInputBytes = 64 << 20

// A timersInput has the lines of an import.
type timersInput struct {
	fresh        []timer.Timer
	exported     []timer.DueEntry
	destinations map[string]bool
}

// deadline returns the deadline of a timer, by its index. The fresh timers are counted first.
func (in timersInput) deadline(i int) time.Time {
	if i < len(in.fresh) {
		return in.fresh[i].Deadline
	}
	return in.exported[i-len(in.fresh)].Deadline
}

func (in timersInput) describeDestinations() string {
	all := slices.Collect(maps.Keys(in.destinations))
	if len(all) == 1 {
		return timerroute.Describe(all[0])
	}
	return pluralize(len(all), "destination")
}

func (c *timersScheduleCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) (err error) {
	argument := optional.OrZero(c.Destination)
	if info, err := os.Stat(argument); c.File == nil && err == nil && !info.IsDir() {
		fmt.Fprintf(stdio.err, "Taking %q as the destination, and reading the standard input. To read that file, run %s, or for an export %s.\n",
			argument, commandline.For("timers schedule DESTINATION", argument), commandline.For("timers schedule <", argument))
	}
	if c.destination, err = c.storedOrAll(c.Destination); err != nil {
		return err
	}
	if _, err := flags.databaseConfig(); err != nil {
		return err
	}
	if err := checkDeadline(c.Deadline); err != nil {
		return err
	}
	input, err := interruptibly(ctx.Done(), func() (timersInput, error) {
		return c.read(ctx, stdio.in, flags.invocation.unknownZone)
	})
	if err != nil {
		return fmt.Errorf("%w: nothing was stored: %w", errUsage, err)
	}
	var results []timer.Scheduled
	var isNewDestination bool
	err = flags.changeTimers(ctx, func(ctx context.Context, timers *timer.Timers, db timer.DB) (err error) {
		if c.destination != "" {
			before, err := timers.List(ctx, db, c.destination, timer.ListOptions{Limit: 1})
			if err != nil {
				return err
			}
			isNewDestination = len(before) == 0
		}
		if results, err = timers.ScheduleMany(ctx, db, input.fresh); err != nil {
			return err
		}
		imported, err := inside.Of(timers).Import(ctx, timers, db, input.exported, c.IfAbsent)
		results = append(results, imported...)
		return err
	})
	if err != nil {
		return err
	}
	if isNewDestination {
		defer c.warnOfNewDestination(ctx, flags, stdio)
	}
	now := time.Now()
	var replaced, kept, pastDeadline int
	for i, r := range results {
		if r.Kept {
			kept++
			continue
		}
		if r.Replaced {
			replaced++
		}
		deadline := input.deadline(i)
		if overview.MissesDeadline(r.Due, deadline) || overview.MissesDeadline(now, deadline) {
			pastDeadline++
		}
	}
	stored := "timers for " + input.describeDestinations()
	if replaced > 0 {
		stored += ", replacing " + pluralize(replaced, "existing timer")
	}
	scheduled := len(results) - kept
	action := timersAction{kind: "schedule timers", filter: stored, note: c.Note, count: scheduled}
	defer flags.recordTimersAction(ctx, action)
	text := fmt.Sprintf("Scheduled %s for %s.", pluralize(scheduled, "timer"), input.describeDestinations())
	if replaced > 0 {
		text += fmt.Sprintf(" Replaced %s.", pluralize(replaced, "existing timer"))
	}
	if kept > 0 {
		text += fmt.Sprintf(" Kept %s.", pluralize(kept, "existing timer"))
	}
	if pastDeadline > 0 {
		text += "\n" + describePastDeadline(pastDeadline)
	}
	outcome := timersOutcome{
		text: text,
		json: importCounts{Kept: kept, Replaced: replaced, Scheduled: scheduled, PastDeadline: pastDeadline},
	}
	return outcome.print(flags, stdio)
}

// warnOfNewDestination is called for a destination that had no timers. If the destination has no
// schedules either, the function warns of a possible typo. Errors are ignored, because the new
// timers are already stored.
func (c *timersScheduleCommand) warnOfNewDestination(ctx context.Context, flags *ladderFlags, stdio streams) {
	_ = flags.withTimers(ctx, func(ctx context.Context, timers *timer.Timers, db *pgx.Conn) error {
		found, err := timers.Schedules(ctx, db, c.destination, timer.ListOptions{Limit: 1})
		if err == nil && len(found) == 0 {
			fmt.Fprintf(stdio.err, "There were no other timers or schedules for %s. Check its spelling: %s shows the destinations.\n",
				timerroute.Describe(c.destination), commandline.For("timers list"))
		}
		return err
	})
}

// read parses the timers in the file or the standard input. It fails if any timer is invalid.
// unknownZone describes an invalid TZ, or is empty.
func (c *timersScheduleCommand) read(ctx context.Context, in io.Reader, unknownZone string) (all timersInput, err error) {
	checker, err := timer.New(timer.Config{})
	if err != nil {
		return all, err
	}
	if c.destination != "" {
		if err := checkTimer(ctx, checker, timer.Timer{Destination: c.destination}); err != nil {
			return all, err
		}
	}
	if c.File != nil && *c.File != "-" {
		file, err := os.Open(*c.File)
		if err != nil {
			return all, err
		}
		defer func() { _ = file.Close() }()
		in = file
	}
	input, err := readAll(in, maxTimersInputBytes)
	if errors.As(err, new(tooLargeError)) {
		return all, fmt.Errorf("the input %w: split it", err)
	}
	if err != nil {
		return all, err
	}
	if input, err = decodeText(input); err != nil {
		return all, err
	}
	all.destinations = map[string]bool{}
	err = timerlines.Read(input, c.destination, time.Now(), c.IfAbsent, func(line timerlines.Timer) error {
		if len(all.fresh)+len(all.exported) == timer.MaxBatch {
			return fmt.Errorf("the input must have at most %d timers: split it", timer.MaxBatch)
		}
		if unknownZone != "" && line.At.Location() == time.Local {
			return localTimeError(unknownZone, `"at"`)
		}
		if unknownZone != "" && line.Deadline.Location() == time.Local {
			return localTimeError(unknownZone, `"deadline"`)
		}
		if line.Destination == "" {
			return errors.New("the timer needs a destination: pass one as the first argument")
		}
		all.destinations[line.Destination] = true
		line.Deadline = cmp.Or(line.Deadline, time.Time(c.Deadline))
		if line.IsExported() {
			entry := entryOf(line)
			all.exported = append(all.exported, entry)
			return withoutPrefix(inside.Of(checker).CheckImported(checker, entry))
		}
		t := timer.Timer{
			Destination: line.Destination,
			Key:         line.Key,
			Delay:       line.Delay,
			At:          line.At,
			Deadline:    line.Deadline,
			ContentType: line.ContentType,
			Headers:     line.Headers,
			Body:        line.Body,
		}
		err := checkTimer(ctx, checker, t)
		t.IfAbsent = c.IfAbsent
		all.fresh = append(all.fresh, t)
		return err
	})
	return all, err
}

// checkTimer validates a timer by scheduling it in a noopDB. ScheduleMany validates timers too, but
// its error cannot name the line of the input.
func checkTimer(ctx context.Context, checker *timer.Timers, t timer.Timer) error {
	_, err := checker.Schedule(ctx, noopDB{}, t)
	return withoutPrefix(err)
}

func withoutPrefix(err error) error {
	if err == nil {
		return nil
	}
	return errors.New(strings.TrimPrefix(err.Error(), "ladder: "))
}

// noopDB is a database that stores nothing.
type noopDB struct{}

func (d noopDB) QueryRow(context.Context, string, ...any) pgx.Row { return d }

func (noopDB) Scan(...any) error { return nil }
