package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/alecthomas/kong"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rabbitladder/ladder/internal/commandline"
	"github.com/rabbitladder/ladder/internal/sheet"
	"github.com/rabbitladder/ladder/timer"
)

type timersCommands struct {
	List   timersListCommand   `cmd:"" help:"List the timers of a destination, including those that are being sent."`
	Cancel timersCancelCommand `cmd:"" help:"Cancel a timer. Its message is never sent."`
	Move   timersMoveCommand   `cmd:"" help:"Change when a timer is due."`
}

// Help is what kong adds to the command's help.
func (timersCommands) Help() string {
	return `A timer is a message that a program keeps in PostgreSQL until it is due. Set the URL of the database, then list the timers of a
destination:

  export LADDER_DATABASE=postgres://user:password@host/database
  ladder timers list
  ladder timers list reminders`
}

// errNoDatabase ends a command with exit code 3.
var errNoDatabase = errors.New("the database cannot be reached")

// undefinedTable is PostgreSQL's error code for a missing table.
const undefinedTable = "42P01"

// database parses --database. Its errors do not contain the URL, which has a password.
func (f *ladderFlags) database() (*pgx.ConnConfig, error) {
	if f.Database == "" {
		return nil, fmt.Errorf("%w: set LADDER_DATABASE, or --database, to the URL of the database with the timers, such as postgres://user:password@host/database", errUsage)
	}
	config, err := pgx.ParseConfig(f.Database)
	// An unescaped / in a password makes the rest of the URL look like the name of a database.
	if err != nil || strings.Contains(config.Database, "@") {
		return nil, fmt.Errorf("%w: --database: must be a URL such as postgres://user:password@host/database, with / in a password written as %%2F", errUsage)
	}
	return config, nil
}

// timersPlace says where the timers are.
func (f *ladderFlags) timersPlace(in *pgx.ConnConfig) string {
	return fmt.Sprintf("in schema %q of database %q of %s", f.Schema, in.Database, net.JoinHostPort(in.Host, strconv.Itoa(int(in.Port))))
}

// withTimers connects to the database and calls do.
func (f *ladderFlags) withTimers(ctx context.Context, do func(context.Context, *timer.Timers, timer.DB) error) error {
	timers, err := timer.New(timer.Config{Schema: f.Schema})
	if err != nil {
		return err
	}
	config, err := f.database()
	if err != nil {
		return err
	}
	ctx, cancel := f.within(ctx)
	defer cancel()
	conn, err := pgx.ConnectConfig(ctx, config)
	if err == nil {
		defer func() { _ = conn.Close(ctx) }()
		err = do(ctx, timers, conn)
	}
	// The socket can notice the deadline before ctx does.
	if end, _ := ctx.Deadline(); err != nil && !time.Now().Before(end) {
		return fmt.Errorf("%w: %s", errNoDatabase, f.unanswered(err))
	}
	if err != nil && (conn == nil || conn.IsClosed() || ctx.Err() != nil) {
		return fmt.Errorf("%w: %w", errNoDatabase, cmp.Or(context.Cause(ctx), err))
	}
	if answer, ok := errors.AsType[*pgconn.PgError](err); ok && answer.Code == undefinedTable {
		return fmt.Errorf("%w: there are no timer tables %s: check --schema and --database", errUsage, f.timersPlace(config))
	}
	return err
}

type timersListCommand struct {
	Destination string  `arg:"" optional:"" help:"The destination. Default: list the destinations that have timers."`
	Prefix      string  `help:"Only timers whose keys begin with this."`
	Search      *string `help:"Only timers whose keys contain this text. Letter case does not matter." placeholder:"TEXT"`
	Most        int     `help:"The most timers to list. With -o csv, the default is all." default:"100"`
}

// Run runs the command.
func (c *timersListCommand) Run(ctx context.Context, flags *ladderFlags, parsed *kong.Context, with streams) error {
	most, err := limitOf(c.Most, flags, parsed)
	switch err = cmp.Or(err, checkNotBlank("search", c.Search)); {
	case err != nil:
		return err
	case c.Destination == "" && c.Search != nil:
		return fmt.Errorf("%w: --search needs a destination: \"ladder timers list\" shows them", errUsage)
	case c.Destination == "":
		return listDestinations(ctx, flags, with)
	}
	var more bool
	write := func(out io.Writer, list iter.Seq[timer.Entry]) error { return c.print(out, flags, list) }
	err = printList(with.out, write, func(yield func(timer.Entry) bool) (err error) {
		more, err = c.read(ctx, flags, most, yield)
		return err
	})
	if err == nil && more {
		fmt.Fprintf(with.err, "There are more than these %d timers. Use --most to list them.\n", most)
	}
	return err
}

// read yields up to most timers. Each page has its own connection and --timeout, so that the output
// can block.
func (c *timersListCommand) read(ctx context.Context, flags *ladderFlags, most int, yield func(timer.Entry) bool) (more bool, err error) {
	options := timer.ListOptions{Prefix: c.Prefix, Contains: given(c.Search)}
	for {
		options.Limit = min(most, timersPage-1) + 1 // one more than is shown, to see whether there are more
		var page []timer.Entry
		err := flags.withTimers(ctx, func(ctx context.Context, timers *timer.Timers, db timer.DB) (err error) {
			page, err = timers.List(ctx, db, c.Destination, options)
			return err
		})
		for _, entry := range page {
			if most == 0 || !yield(entry) {
				return true, nil
			}
			most--
		}
		if err != nil || len(page) < options.Limit {
			return false, err
		}
		options.After = page[len(page)-1].Key
	}
}

const timersPage = 10_000

func (c *timersListCommand) print(out io.Writer, flags *ladderFlags, list iter.Seq[timer.Entry]) error {
	switch {
	case flags.json():
		return writeJSONList(out, list, func(e timer.Entry) timer.Entry { return e })
	case flags.csv():
		heading := []string{"destination", "key", "due", "due_zone", "message_id", "attempts", "error"}
		return writeCSV(sheet.New(raw(out), heading, func(e timer.Entry) []string {
			due, zone := sheet.Time(e.Due, time.Local)
			return []string{c.Destination, e.Key, due, zone, e.MessageID, strconv.Itoa(e.Attempts), e.Error}
		}), list)
	}
	none := fmt.Sprintf("There are no such timers for %s.", c.Destination)
	return writeTable(newTable(out, ""), list, none, []any{"key", "due", "", "message", "attempts", "error"}, func(e timer.Entry) []any {
		failure := "-"
		if e.Error != "" {
			failure = fmt.Sprintf("%.200q", e.Error)
		}
		return []any{e.Key, e.Due.Local().Format(time.DateTime), commandline.FromNow(time.Until(e.Due)), e.MessageID, e.Attempts, failure}
	})
}

func listDestinations(ctx context.Context, flags *ladderFlags, with streams) error {
	var destinations []string
	err := flags.withTimers(ctx, func(ctx context.Context, timers *timer.Timers, db timer.DB) (err error) {
		destinations, err = timers.Destinations(ctx, db)
		return err
	})
	switch {
	case err != nil:
		return err
	case flags.json():
		return writeJSON(with.out, destinations)
	case flags.csv():
		return writeCSV(sheet.New(raw(with.out), []string{"destination"}, func(d string) []string { return []string{d} }), slices.Values(destinations))
	case len(destinations) == 0:
		_, err = fmt.Fprintln(with.out, "There are no timers.")
		return err
	}
	_, err = fmt.Fprintln(with.out, strings.Join(destinations, "\n"))
	return err
}

type timersCancelCommand struct {
	Destination string `arg:"" help:"The destination of the timer."`
	Key         string `arg:"" help:"The key of the timer."`
	Yes         bool   `help:"Skip the confirmation."`
}

// Help is what kong adds to the command's help.
func (timersCancelCommand) Help() string {
	return `Exits with 1 if there is no such timer, or if its message is already being sent. If a program has scheduled a new timer with the same
key in the meantime, the command cancels the new one, but still reports that it is too late.

Examples:
  ladder timers cancel reminders trial-ending:42`
}

// Run runs the command.
func (c *timersCancelCommand) Run(ctx context.Context, flags *ladderFlags, with streams) error {
	database, err := flags.database()
	if err != nil {
		return err
	}
	cancelling := question{
		what: fmt.Sprintf("Cancel the timer %q for %s", c.Key, c.Destination), where: flags.timersPlace(database), word: "cancel", yes: c.Yes,
	}
	if err := cancelling.ask(ctx, flags, with); err != nil {
		return err
	}
	var verdict timer.Verdict
	err = flags.withTimers(ctx, func(ctx context.Context, timers *timer.Timers, db timer.DB) (err error) {
		verdict, err = timers.Cancel(ctx, db, c.Destination, c.Key)
		return err
	})
	if err != nil {
		return err
	}
	return judged(with, flags, verdict, "The timer is cancelled. Its message will not be sent.")
}

type timersMoveCommand struct {
	Destination string    `arg:"" help:"The destination of the timer."`
	Key         string    `arg:"" help:"The key of the timer."`
	Delay       *duration `help:"The new delay from now, such as 3h or 7d." xor:"when"`
	At          moment    `help:"The new time, such as \"2027-01-02 15:04\" in this machine's zone, or 2027-01-02T15:04:05Z." xor:"when" placeholder:"TIME"`
}

// Help is what kong adds to the command's help.
func (timersMoveCommand) Help() string {
	return `Exits with 1 if there is no such timer, or if its message is already being sent.

Examples:
  ladder timers move reminders trial-ending:42 --delay 3h
  ladder timers move reminders trial-ending:42 --at 2027-01-02T15:04:05Z`
}

// Run runs the command.
func (c *timersMoveCommand) Run(ctx context.Context, flags *ladderFlags, with streams) error {
	now := time.Now()
	due := time.Time(c.At)
	if c.Delay != nil {
		due = now.Add(time.Duration(*c.Delay))
	}
	if due.IsZero() {
		return fmt.Errorf("%w: pass --delay or --at", errUsage)
	}
	if due.Before(now) {
		return fmt.Errorf("%w: %s is in the past: use --delay 0s to send the message now", errUsage, due.Local().Format(time.DateTime))
	}
	var verdict timer.Verdict
	err := flags.withTimers(ctx, func(ctx context.Context, timers *timer.Timers, db timer.DB) (err error) {
		verdict, err = timers.Move(ctx, db, c.Destination, c.Key, due)
		return err
	})
	if err != nil {
		return err
	}
	return judged(with, flags, verdict, fmt.Sprintf("The timer is due at %s, %s.", due.Local().Format(time.DateTime), commandline.FromNow(due.Sub(now))))
}

// judged prints the outcome for a timer. It returns an error if the timer was not changed.
func judged(with streams, flags *ladderFlags, verdict timer.Verdict, done string) error {
	var failed error
	switch verdict {
	case timer.TooLate:
		done, failed = "It is too late. The message is being sent, or has already arrived.", errors.Join(errFindings, errReported)
	case timer.Absent:
		done, failed = "There is no such timer. It was sent or cancelled, or never existed.", errors.Join(errFindings, errReported)
	default:
	}
	if flags.json() {
		return errors.Join(writeJSON(with.out, map[string]any{"verdict": verdict}), failed)
	}
	_, err := fmt.Fprintln(with.out, done)
	return errors.Join(err, failed)
}
