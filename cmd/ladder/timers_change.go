package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"
	"github.com/jackc/pgx/v5"

	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/timerroute"
	"github.com/rabbitladder/ladder/timer"
)

// A timerSelection selects one timer by its key, or all timers whose keys have a prefix.
type timerSelection struct {
	Destination string  `arg:"" help:"The destination of the timer."`
	Key         *string `arg:"" optional:"" help:"The key of the timer."`
	Prefix      *string `help:"In place of a key: all timers whose keys begin with this. It must end with a separator, as order:42: does, and not with a letter or a digit." placeholder:"TEXT"`
	timersExchangeFlag
	noteFlag

	tally string // identifies the timers that the prompt has counted; empty without a prompt
}

func (s *timerSelection) check() error {
	switch {
	case s.Key != nil && s.Prefix != nil:
		return fmt.Errorf("%w: the key %q and --prefix %q exclude each other: pass one of them", errUsage, *s.Key, *s.Prefix)
	case s.Key == nil && s.Prefix == nil:
		return fmt.Errorf("%w: pass a key or --prefix: %s shows the keys", errUsage, timersCommandFor("timers list", s.Destination))
	}
	return checkNotBlank("prefix", s.Prefix)
}

// checkPrefix refuses a prefix that CancelAll and MoveAll would refuse, before the user is asked.
func (s *timerSelection) checkPrefix(ctx context.Context, flags *ladderFlags) error {
	err := flags.withTimers(ctx, func(ctx context.Context, timers *timer.Timers, db *pgx.Conn) error {
		return inside.Of(timers).CheckPrefix(ctx, timers, db, s.Destination, *s.Prefix)
	})
	if errors.Is(err, timer.ErrInvalidKey) {
		return fmt.Errorf("%w: --prefix: %w", errUsage, err)
	}
	return withNothingChanged(err)
}

func (s *timerSelection) describePrefix() string {
	return fmt.Sprintf("the timers for %s whose keys begin with %q", timerroute.Describe(s.Destination), *s.Prefix)
}

func (s *timerSelection) describeKey() string {
	return fmt.Sprintf("the timer %q for %s", *s.Key, timerroute.Describe(s.Destination))
}

// countFunc returns a function that counts the timers with the prefix, for a confirmation prompt.
func (s *timerSelection) countFunc(flags *ladderFlags) func(context.Context) (string, error) {
	return func(ctx context.Context) (string, error) {
		var n int
		err := flags.withTimers(ctx, func(ctx context.Context, timers *timer.Timers, db *pgx.Conn) (err error) {
			n, s.tally, err = inside.Of(timers).Tally(ctx, timers, db, s.Destination, *s.Prefix, math.MaxInt)
			return err
		})
		return pluralize(n, "timer"), err
	}
}

// changeCounted is like [ladderFlags.changeTimers], but fails if the callback would change a timer
// that the prompt has not counted.
func (s *timerSelection) changeCounted(ctx context.Context, flags *ladderFlags, do func(context.Context, *timer.Timers, timer.DB) error) error {
	var isNotAsCounted bool
	err := flags.changeTimers(ctx, func(ctx context.Context, timers *timer.Timers, db timer.DB) error {
		if s.tally != "" {
			timers = inside.Of(timers).WithTally(timers, s.tally)
		}
		err := do(ctx, timers, db)
		isNotAsCounted = inside.Of(timers).IsNotAsCounted(err)
		return err
	})
	if isNotAsCounted {
		return fmt.Errorf("%w. Run the command again, or pass --yes to take all timers that have the prefix by then", err)
	}
	return err
}

// listByKey returns all timers with the key. At most one of them is still waiting. The others are
// older, and are either being sent or unsendable. A timer is unsendable if sending has failed and
// is no longer retried.
func (s *timerSelection) listByKey(ctx context.Context, timers *timer.Timers, db timer.DB) ([]timer.Entry, error) {
	page, err := timers.List(ctx, db, s.Destination, timer.ListOptions{Prefix: *s.Key})
	return slices.DeleteFunc(page, func(e timer.Entry) bool { return e.Key != *s.Key }), err
}

// listForCancel is like listByKey, but also finds a message by KEY@MESSAGE-ID, as Cancel does.
func (s *timerSelection) listForCancel(ctx context.Context, timers *timer.Timers, db timer.DB) ([]timer.Entry, error) {
	found, err := s.listByKey(ctx, timers, db)
	key, id, hasID := strings.CutLast(*s.Key, "@")
	if err != nil || len(found) > 0 || !hasID {
		return found, err
	}
	page, err := timers.List(ctx, db, s.Destination, timer.ListOptions{Prefix: key, Limit: 1})
	return slices.DeleteFunc(page, func(e timer.Entry) bool { return e.Key != key || e.MessageID != id }), err
}

// printOlderHint tells the user if older messages of the key are listed as KEY@MESSAGE-ID, where a
// command for the key does not reach them. Errors are ignored, because the change is already made.
func (s *timerSelection) printOlderHint(ctx context.Context, flags *ladderFlags, stdio streams) {
	prefix := *s.Key + "@"
	_ = flags.withTimers(ctx, func(ctx context.Context, timers *timer.Timers, db *pgx.Conn) error {
		page, err := timers.List(ctx, db, s.Destination, timer.ListOptions{Prefix: prefix})
		if slices.ContainsFunc(page, func(e timer.Entry) bool { return e.Key == prefix+e.MessageID }) {
			fmt.Fprintf(stdio.err, "Older messages with this key remain. To list, cancel or move them, pass --prefix %s in place of the key.\n", suggest.Quote(prefix))
		}
		return err
	})
}

const cancelByIDHint = `To cancel one particular message, pass KEY@MESSAGE-ID as the key, with the ID from "ladder timers list".
If the listed key already ends with that ID, pass it as it is.`

// countUnsendable counts the unsendable timers with the prefix. The second result says how many of
// them had several attempts. For such a timer, an earlier attempt may have delivered the message.
func (s *timerSelection) countUnsendable(ctx context.Context, timers *timer.Timers, db timer.DB) (all, retried int, err error) {
	options := timer.ListOptions{Prefix: *s.Prefix, Unsendable: true, Limit: timersPageSize}
	for {
		page, err := timers.List(ctx, db, s.Destination, options)
		for _, e := range page {
			all++
			if e.Attempts > 1 {
				retried++
			}
			options.After = e.Key
		}
		if err != nil || len(page) < options.Limit {
			return all, retried, err
		}
	}
}

func isUnsendable(e timer.Entry) bool { return e.Unsendable }
func isBeingSent(e timer.Entry) bool  { return e.Attempts > 0 && !e.Unsendable }
func isMovable(e timer.Entry) bool    { return e.Attempts == 0 && e.Error == "" }

// reportVerdict prints the outcome of changing one timer. It returns an error if the verdict is
// TooLate or Absent.
func (s *timerSelection) reportVerdict(ctx context.Context, flags *ladderFlags, stdio streams, verdict timer.Verdict, successText string) error {
	outcome := timersOutcome{text: successText, json: map[string]any{"verdict": verdict}}
	switch verdict {
	case timer.TooLate:
		outcome.text = "It is too late. The message is being sent, or has already arrived."
		outcome.failed = true
	case timer.Absent:
		outcome.text = fmt.Sprintf("There is no such timer: %q for %s. It was sent or cancelled, or never existed.", *s.Key, timerroute.Describe(s.Destination))
		outcome.failed = true
		defer printExchangeHint(ctx, flags, stdio, s.Destination)
		defer printSchedulesHint(ctx, flags, stdio, s.Destination, timer.ListOptions{Prefix: *s.Key})
	default:
	}
	return outcome.print(flags, stdio)
}

// unsendableVerdictJSON returns the JSON output for an unsendable timer with the verdict TooLate.
// After Move, that verdict means that the timer is unchanged. After Cancel, it means that the timer
// is deleted, but an earlier attempt may have delivered its message.
func unsendableVerdictJSON() map[string]any {
	return map[string]any{"verdict": timer.TooLate, "unsendable": true}
}

// prefixChanges counts the results of changing all timers with a prefix.
type prefixChanges struct {
	timer.Changes
	Unsendable int `json:"unsendable"` // how many of the timers in TooLate are unsendable
}

// outcome describes the changes. aboutUnsendable says what became of the unsendable timers.
func (c prefixChanges) outcome(verb, aboutUnsendable string) timersOutcome {
	o := timersOutcome{text: fmt.Sprintf("%s %s.", verb, pluralize(c.Changed, "timer")), json: c}
	if inFlight := c.TooLate - c.Unsendable; inFlight > 0 {
		o.text += fmt.Sprintf("\nIt is too late for %s: being sent, or already arrived.", pluralize(inFlight, "timer"))
		o.failed = true
	}
	if c.Unsendable > 0 {
		o.text += "\n" + aboutUnsendable
	}
	return o
}

// reportNoMatch says that no timer has the prefix.
func (s *timerSelection) reportNoMatch(ctx context.Context, flags *ladderFlags, stdio streams) error {
	defer printExchangeHint(ctx, flags, stdio, s.Destination)
	text := fmt.Sprintf("There are no such timers: the prefix %q for %s. They were sent or cancelled, or never existed.",
		*s.Prefix, timerroute.Describe(s.Destination))
	return timersOutcome{text: text, json: prefixChanges{}, failed: true}.print(flags, stdio)
}

type timersCancelCommand struct {
	timerSelection
	Yes bool `help:"Skip the confirmation."`
}

func (timersCancelCommand) Help() string {
	return `Exits with 1 if there is no such timer, or if a message is already being sent. If a program has scheduled a new timer with the same
key in the meantime, the command cancels the new one, but still reports that it is too late.

An unsendable timer is deleted, and the exit code is 0. The command says if an earlier attempt may have delivered its message.
Schedules are not affected: see "ladder timers end".

Several messages without a delay can have the same key. The key then cancels only the newest, and the command says that others remain.
` + cancelByIDHint + `

Examples:
  ladder timers cancel reminders trial-ending:42
  ladder timers cancel reminders --prefix order:42:
  ladder timers cancel --exchange tracking parcel.reminder parcel:7`
}

func (c *timersCancelCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	c.Destination = c.stored(c.Destination)
	if err := c.check(); err != nil {
		return err
	}
	if c.Prefix != nil {
		return c.cancelAll(ctx, flags, stdio)
	}
	prompt := confirmPrompt{action: "Cancel " + c.describeKey(), answer: "cancel", skip: c.Yes}
	if err := prompt.askAboutTimers(ctx, flags, stdio); err != nil {
		return err
	}
	var verdict timer.Verdict
	var before, left []timer.Entry
	err := flags.changeTimers(ctx, func(ctx context.Context, timers *timer.Timers, db timer.DB) (err error) {
		if before, err = c.listForCancel(ctx, timers, db); err != nil {
			return err
		}
		verdict, err = timers.Cancel(ctx, db, c.Destination, *c.Key)
		if err != nil || !slices.ContainsFunc(before, isUnsendable) {
			return err
		}
		left, err = c.listForCancel(ctx, timers, db)
		return err
	})
	if err != nil {
		return err
	}
	defer c.printOlderHint(ctx, flags, stdio)
	if slices.ContainsFunc(left, isUnsendable) {
		defer printProse(stdio.err, "Older unsendable messages with this key remain.\n"+cancelByIDHint)
	}
	// Several timers can share the key. Even if the verdict is TooLate, Cancel has deleted the
	// waiting and the unsendable timers, so the journal (the audit log) must record the action.
	hadIdleTimer := slices.ContainsFunc(before, func(e timer.Entry) bool { return e.Attempts == 0 || e.Unsendable })
	deletedAnyway := verdict == timer.TooLate && hadIdleTimer
	if verdict == timer.Cancelled || deletedAnyway {
		action := timersAction{kind: "cancel timers", filter: c.describeKey(), note: c.Note, count: 1}
		defer flags.recordTimersAction(ctx, action)
	}
	hadUnsendable := slices.ContainsFunc(before, isUnsendable)
	if verdict == timer.TooLate && hadUnsendable && !slices.ContainsFunc(left, isBeingSent) {
		const text = "The unsendable timer is deleted. An earlier attempt may have delivered its message."
		return timersOutcome{text: text, json: unsendableVerdictJSON()}.print(flags, stdio)
	}
	return c.reportVerdict(ctx, flags, stdio, verdict, "The timer is cancelled. Its message will not be sent.")
}

func (c *timersCancelCommand) cancelAll(ctx context.Context, flags *ladderFlags, stdio streams) error {
	if err := c.checkPrefix(ctx, flags); err != nil {
		return err
	}
	prompt := confirmPrompt{
		action:    "Cancel " + c.describePrefix(),
		summarize: c.countFunc(flags),
		answer:    "cancel",
		skip:      c.Yes,
	}
	if err := prompt.askAboutTimers(ctx, flags, stdio); err != nil {
		return err
	}
	var changes prefixChanges
	err := c.changeCounted(ctx, flags, func(ctx context.Context, timers *timer.Timers, db timer.DB) error {
		_, retried, err := c.countUnsendable(ctx, timers, db)
		if err != nil {
			return err
		}
		changes.Changes, err = timers.CancelAll(ctx, db, c.Destination, *c.Prefix)
		changes.Unsendable = min(retried, changes.TooLate)
		return err
	})
	if err != nil {
		return err
	}
	defer printSchedulesHint(ctx, flags, stdio, c.Destination, timer.ListOptions{Prefix: *c.Prefix})
	if changes.Changed+changes.TooLate == 0 {
		return c.reportNoMatch(ctx, flags, stdio)
	}
	defer flags.recordTimersAction(ctx, timersAction{
		kind:   "cancel timers",
		filter: c.describePrefix(),
		note:   c.Note,
		count:  changes.Changed + changes.Unsendable,
	})
	deleted := fmt.Sprintf("Deleted %s that an earlier attempt may have delivered.", pluralize(changes.Unsendable, "unsendable timer"))
	return changes.outcome("Cancelled", deleted).print(flags, stdio)
}

type timersMoveCommand struct {
	timerSelection
	Delay *duration       `help:"The new delay from now, such as 3h or 7d." xor:"when"`
	At    timeFlag        `help:"The new time, such as \"2027-01-02 15:04\" in this machine's zone, or 2027-01-02T15:04:05Z." xor:"when" placeholder:"TIME"`
	By    *signedDuration `help:"With --prefix: how much later each timer is due, such as 3h. -3h makes them earlier. A day is 24 hours, also when clocks change." xor:"when" placeholder:"DURATION"`
	Yes   bool            `help:"Skip the confirmation of --prefix."`
}

type signedDuration time.Duration

// Decode takes the next argument, even if it begins with a hyphen.
func (s *signedDuration) Decode(ctx *kong.DecodeContext) error {
	parsed, err := commandline.ParseDuration(fmt.Sprint(cmp.Or[any](ctx.Scan.Pop().Value, "")))
	*s = signedDuration(parsed)
	return err
}

func (timersMoveCommand) Help() string {
	return `Exits with 1 if there is no such timer, or if a message is already being sent, is unsendable or was resent.

With --prefix, the command asks first: running it twice moves the timers twice. Timers that move into the past are sent at once.
If a move would take a timer past its deadline, nothing moves. To change a deadline, use "ladder timers schedule".

Examples:
  ladder timers move reminders trial-ending:42 --delay 3h
  ladder timers move reminders trial-ending:42 --at 2027-01-02T15:04:05Z
  ladder timers move reminders --prefix webinar:7: --by 3h`
}

func (c *timersMoveCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	c.Destination = c.stored(c.Destination)
	now := time.Now()
	due := time.Time(c.At)
	if c.Delay != nil {
		due = now.Add(time.Duration(*c.Delay))
	}
	switch err := c.check(); {
	case err != nil:
		return err
	case c.Prefix != nil:
		return c.moveAll(ctx, flags, stdio)
	case c.By != nil:
		return fmt.Errorf("%w: --by needs --prefix: for one timer, pass --delay or --at", errUsage)
	case due.IsZero():
		return fmt.Errorf("%w: pass --delay or --at", errUsage)
	case due.Before(now):
		return fmt.Errorf("%w: %s is in the past: use --delay 0s to send the message now", errUsage, due.Local().Format(time.DateTime))
	}
	var verdict timer.Verdict
	var after []timer.Entry
	err := flags.changeTimers(ctx, func(ctx context.Context, timers *timer.Timers, db timer.DB) (err error) {
		verdict, err = timers.Move(ctx, db, c.Destination, *c.Key, due)
		if verdict == timer.TooLate || verdict == timer.Moved {
			after, err = c.listByKey(ctx, timers, db)
		}
		return err
	})
	if err != nil {
		return err
	}
	defer c.printOlderHint(ctx, flags, stdio)
	switch {
	case verdict == timer.Moved:
		defer flags.recordTimersAction(ctx, timersAction{
			kind:   "move timers",
			filter: c.describeKey() + ", to " + due.Local().Format(commandline.WithOffset),
			note:   c.Note,
			count:  1,
		})
	case slices.ContainsFunc(after, isUnsendable):
		text := "The timer is unsendable, and was not moved. " + resendHint
		outcome := timersOutcome{text: text, json: unsendableVerdictJSON(), failed: true}
		return outcome.print(flags, stdio)
	case len(after) == 1 && after[0].Attempts == 0:
		const text = `The timer waits for another attempt, and was not moved. Until a relay takes it, you can cancel it or schedule it again.`
		outcome := timersOutcome{text: text, json: map[string]any{"verdict": verdict}, failed: true}
		return outcome.print(flags, stdio)
	}
	successText := fmt.Sprintf("The timer is due at %s, %s.", due.Local().Format(time.DateTime), commandline.FromNow(due.Sub(now)))
	missesDeadline := func(e timer.Entry) bool { return isMovable(e) && overview.MissesDeadline(e.Due, e.Deadline) }
	if verdict == timer.Moved && slices.ContainsFunc(after, missesDeadline) {
		outcome := timersOutcome{
			text: successText + "\n" + describePastDeadline(1),
			json: map[string]any{"verdict": verdict, "past_deadline": 1},
		}
		return outcome.print(flags, stdio)
	}
	return c.reportVerdict(ctx, flags, stdio, verdict, successText)
}

func describePastDeadline(timers int) string {
	return fmt.Sprintf(`The deadline of %s has passed, or is before the due time. Consumers send such a message to their failed queue unhandled.
To change a deadline, use "ladder timers schedule". Its line replaces the whole timer, so it needs the body and headers again.`, pluralize(timers, "timer"))
}

const resendHint = `Use "ladder timers resend" to try again now, or "ladder timers schedule" for a new time.
` + notReplacedHint

const notReplacedHint = `A message that had no delay is never replaced, so cancel it before you schedule it again.
` + cancelByIDHint

func (c *timersMoveCommand) moveAll(ctx context.Context, flags *ladderFlags, stdio streams) error {
	by := time.Duration(optional.OrZero(c.By))
	if by == 0 {
		return fmt.Errorf("%w: --prefix needs --by with a duration other than 0, such as 3h or -3h", errUsage)
	}
	if err := c.checkPrefix(ctx, flags); err != nil {
		return err
	}
	direction := "later"
	if by < 0 {
		direction = "earlier, and send those at once that are then due"
	}
	action := fmt.Sprintf("Make %s due %s %s", c.describePrefix(), formatDuration(by.Abs()), direction)
	prompt := confirmPrompt{
		action:    action,
		summarize: c.countFunc(flags),
		answer:    "move",
		skip:      c.Yes,
	}
	if err := prompt.askAboutTimers(ctx, flags, stdio); err != nil {
		return err
	}
	var changes prefixChanges
	err := c.changeCounted(ctx, flags, func(ctx context.Context, timers *timer.Timers, db timer.DB) error {
		unsendable, _, err := c.countUnsendable(ctx, timers, db)
		if err != nil {
			return err
		}
		changes.Changes, err = timers.MoveAll(ctx, db, c.Destination, *c.Prefix, by)
		changes.Unsendable = min(unsendable, changes.TooLate)
		return err
	})
	if err != nil {
		return err
	}
	defer printSchedulesHint(ctx, flags, stdio, c.Destination, timer.ListOptions{Prefix: *c.Prefix})
	if changes.Changed+changes.TooLate == 0 {
		return c.reportNoMatch(ctx, flags, stdio)
	}
	defer flags.recordTimersAction(ctx, timersAction{
		kind:   "move timers",
		filter: c.describePrefix() + ", by " + formatDuration(by),
		note:   c.Note,
		count:  changes.Changed,
	})
	aboutUnsendable := fmt.Sprintf("%s did not move. %s", pluralize(changes.Unsendable, "unsendable timer"), resendHint)
	outcome := changes.outcome("Moved", aboutUnsendable)
	outcome.failed = outcome.failed || changes.Unsendable > 0
	return outcome.print(flags, stdio)
}

type timersResendCommand struct {
	Destination string  `arg:"" help:"The destination of the timers."`
	Prefix      *string `help:"Only timers whose keys begin with this." placeholder:"TEXT"`
	timersExchangeFlag
	noteFlag
	ignoredYesFlag
}

func (timersResendCommand) Help() string {
	return `Takes the unsendable timers, and those whose next attempt is over 30 seconds away. Exits with 1 if there are none.

Remove the cause first, for example by raising a limit or declaring an exchange. "ladder timers list --until 0s" shows the errors. The
messages keep their identifiers.

Examples:
  ladder timers resend reminders
  ladder timers resend reminders --prefix order:42:`
}

func (c *timersResendCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	c.Destination = c.stored(c.Destination)
	if err := checkNotBlank("prefix", c.Prefix); err != nil {
		return err
	}
	prefix := optional.OrZero(c.Prefix)
	selection := timerSelection{Destination: c.Destination, Prefix: &prefix}
	var n, unsendable int
	err := flags.changeTimers(ctx, func(ctx context.Context, timers *timer.Timers, db timer.DB) (err error) {
		if unsendable, _, err = selection.countUnsendable(ctx, timers, db); err != nil {
			return err
		}
		n, err = timers.Resend(ctx, db, c.Destination, prefix)
		return err
	})
	if err != nil {
		return err
	}
	selected := "the unsendable timers for " + timerroute.Describe(c.Destination)
	if n > unsendable {
		selected = "the failed timers for " + timerroute.Describe(c.Destination)
	}
	if c.Prefix != nil {
		selected += fmt.Sprintf(" whose keys begin with %q", *c.Prefix)
	}
	action := timersAction{kind: "resend timers", filter: selected, note: c.Note, count: n}
	defer flags.recordTimersAction(ctx, action)
	text := fmt.Sprintf(`Relays will try %s again. "ladder timers list --until 0s" shows those that fail again.`, pluralize(n, "timer"))
	if n == 0 {
		text = fmt.Sprintf("There are no such unsendable timers for %s.", timerroute.Describe(c.Destination))
		defer printExchangeHint(ctx, flags, stdio, c.Destination)
	}
	outcome := timersOutcome{text: text, json: map[string]int{"resent": n}, failed: n == 0}
	return outcome.print(flags, stdio)
}
