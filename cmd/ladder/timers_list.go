package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/alecthomas/kong"
	"github.com/jackc/pgx/v5"

	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/sheet"
	"github.com/rabbitladder/ladder/internal/text/timerroute"
	"github.com/rabbitladder/ladder/timer"
)

type timersListCommand struct {
	Destination *string  `arg:"" optional:"" help:"The destination. Default: all with --since, --until, --unsendable or --export. Otherwise, list the destinations that have timers or schedules."`
	Prefix      string   `help:"Only timers whose keys begin with this."`
	Search      *string  `help:"Only timers whose keys contain this text. Letter case does not matter." placeholder:"TEXT"`
	Since       []string `sep:"none" help:"Only timers that are due at this time or later: \"2026-12-24 09:00\" or 09:00 (today) in this machine's zone, now, or 2h for two hours from now." placeholder:"TIME"`
	Until       []string `sep:"none" help:"Only timers that are due before this time. A date alone includes that day." placeholder:"TIME"`
	Unsendable  bool     `help:"Only timers that relays have given up on. Without a destination, those of all destinations."`
	Most        int      `help:"The most timers to list. With -o json or -o csv, the default is all." default:"100" aliases:"limit"`
	Export      bool     `help:"Print whole timers, with their bodies and headers, as JSON lines that \"ladder timers schedule\" imports."`
	timersExchangeFlag

	destination string // as it is stored; empty for all
}

func (timersListCommand) Help() string {
	return `Timers are sorted by key. With --since or --until they are sorted by due time, and the command also prints their total. CSV is always sorted by
due time. Unlike in other commands, a duration counts from now into the future: write "2h ago" for the past.

For a timer that goes to an exchange, JSON and CSV have the fields "exchange" and "routing_key". The field "destination" combines
both, and commands accept it without --exchange.

Examples:
  ladder timers list --until 24h
  ladder timers list reminders --since 2026-12-24 --until 2026-12-24 -o csv > due.csv
  ladder timers list reminders --prefix trial-ending:
  ladder timers list --unsendable
  ladder timers list --export > timers.jsonl`
}

type listedTimer struct {
	Destination string `json:"destination"`
	exchangeFields
	timer.Entry
	body cell
}

// timerBodyBytes is how much of each body a table reads, which is more than [bodyPreview] shows.
const timerBodyBytes = 2 << 10

func resendCommandFor(destinations []string) string {
	resend := timersCommandFor("timers resend", destinations[0])
	if len(destinations) > 1 {
		resend += " (likewise for the other destinations)"
	}
	return resend
}

// unsendableHint says what to do about timers whose sending has failed for good.
func unsendableHint(destinations []string) string {
	return "Relays have given up on the unsendable timers. Remove the cause and run " + resendCommandFor(destinations) +
		",\nor correct them with `ladder timers schedule`, or delete them with `ladder timers cancel`.\n" + notReplacedHint
}

func (c *timersListCommand) Run(ctx context.Context, flags *ladderFlags, parsed *kong.Context, stdio streams) (err error) {
	if c.destination, err = c.storedOrAll(c.Destination); err != nil {
		return err
	}
	limit, err := rowLimit(c.Most, flags, parsed)
	filter, filterErr := c.filter()
	switch err = cmp.Or(err, checkNotBlank("search", c.Search), filterErr); {
	case err != nil:
		return err
	case c.Export && (setsMost(parsed) || flags.wantsCSV()):
		return fmt.Errorf("%w: --export prints all selected timers as JSON lines: leave out --most and --output csv", errUsage)
	case c.Export:
		return exportTimers(ctx, flags, stdio, filter)
	case c.destination != "" || c.Unsendable || c.hasPeriod():
	case c.Search != nil:
		return fmt.Errorf("%w: --search needs a destination: \"ladder timers list\" shows them", errUsage)
	default:
		return listDestinations(ctx, flags, stdio)
	}
	var zones []string      // the zones of the listed times, such as CET and CEST
	var unsendable []string // the destinations that have unsendable timers
	var backingOff []string // the destinations that have timers with a long wait for another attempt
	options := timer.ListOptions{Prefix: c.Prefix, Contains: optional.OrZero(c.Search), Unsendable: c.Unsendable}
	list := pagedList[timer.Entry, listedTimer]{
		pluralNoun:  "timers",
		destination: c.destination,
		options:     options,
		limit:       limit,
		fetchPage:   (*timer.Timers).List,
		key:         func(e timer.Entry) string { return e.Key },
		row: func(destination string, e timer.Entry) listedTimer {
			if zone, _ := e.Due.Local().Zone(); !slices.Contains(zones, zone) {
				zones = append(zones, zone)
			}
			if e.Unsendable && !slices.Contains(unsendable, destination) {
				unsendable = append(unsendable, destination)
			}
			if e.BackingOff && !slices.Contains(backingOff, destination) {
				backingOff = append(backingOff, destination)
			}
			return listedTimer{Destination: destination, exchangeFields: exchangeFieldsOf(destination), Entry: e}
		},
		print: func(out io.Writer, list iter.Seq[listedTimer]) error { return c.print(out, flags, list) },
	}
	if c.hasPeriod() || flags.wantsCSV() {
		err = list.show(stdio, func(yield func(listedTimer) bool) (bool, error) {
			return readByDueTime(ctx, flags, filter, limit, func(e timer.DueEntry) bool {
				row := list.row(e.Destination, e.Entry)
				if e.Size > len(e.Body) { // the cut may have split a character
					e.Body = bytes.TrimRight(e.Body, string(utf8.RuneError))
				}
				row.body = bodyPreview(e.ContentType, "", e.Body)
				return yield(row)
			})
		})
	} else {
		err = list.run(ctx, flags, stdio)
	}
	if err == nil && c.hasPeriod() {
		err = printTotal(ctx, flags, stdio, filter)
	}
	if err == nil && len(zones) > 0 && !flags.isForProgram() {
		printProse(stdio.err, fmt.Sprintf("Times are in this machine's zone (%s).", strings.Join(zones, ", ")))
	}
	switch {
	case err != nil:
	case len(unsendable) > 0:
		printProse(stdio.err, unsendableHint(unsendable))
	case len(backingOff) > 0:
		printProse(stdio.err, "Relays wait longer after each failed attempt. If the cause is gone, end the wait with "+resendCommandFor(backingOff)+".")
	case len(zones) == 0 && !c.Unsendable:
		printSchedulesHint(ctx, flags, stdio, c.destination, options)
		printExchangeHint(ctx, flags, stdio, c.destination)
	}
	return err
}

func (c *timersListCommand) print(out io.Writer, flags *ladderFlags, list iter.Seq[listedTimer]) error {
	switch {
	case flags.wantsJSON():
		return writeJSONList(out, list, func(e listedTimer) listedTimer { return e })
	case flags.wantsCSV():
		heading := []string{"destination", "key", "due", "due_zone", "message_id", "attempts", "error", "unsendable", "deadline", "deadline_zone", "exchange", "routing_key"}
		record := func(e listedTimer) []string {
			due, zone := sheet.Time(e.Due, time.Local)
			deadline, deadlineZone := sheet.Time(e.Deadline, time.Local)
			return e.appendTo(
				e.Destination, e.Key, due, zone, e.MessageID, strconv.Itoa(e.Attempts), e.Error, strconv.FormatBool(e.Unsendable),
				deadline, deadlineZone,
			)
		}
		return sheet.WriteAll(sheet.New(unescaped(out), heading, record), list)
	}
	emptyText := fmt.Sprintf("There are no such timers for %s.", timerroute.Describe(c.destination))
	firstColumn := 1 // omit the column "destination"
	if c.destination == "" {
		emptyText = "There are no such timers."
		firstColumn = 0
	}
	columns := []column{
		nameColumn("destination", 0),
		{title: "key", minWidth: 36, isID: true},
		{title: "due"},
		{minor: 2},
		{title: "message id", minor: 4},
		countColumn("attempts", 3),
		{title: "error", minWidth: 32},
		deadlineColumn,
	}
	if c.hasPeriod() { // only the query by due time returns bodies
		columns = append(columns, bodyColumn)
	}
	return writeTable(out, list, emptyText, columns[firstColumn:], func(e listedTimer) []any {
		failure := errorCell(e.Error)
		if e.Unsendable {
			failure.text = "unsendable: " + failure.text
			failure.short = "unsendable: " + failure.short
		}
		due := timeCell(e.Due)
		when := commandline.FromNow(time.Until(e.Due))
		cells := []any{timerroute.Describe(e.Destination), e.Key, due, when, e.MessageID, e.Attempts, failure, deadlineCell(e.Deadline), e.body}
		return cells[firstColumn:len(columns)]
	})
}

func listDestinations(ctx context.Context, flags *ladderFlags, stdio streams) error {
	destinations, lacksSome, err := timerDestinations(ctx, flags, stdio)
	switch {
	case err != nil:
		return err
	case flags.wantsJSON():
		return cmp.Or(writeJSON(stdio.out, destinations), flags.failIfIncomplete(lacksSome))
	case flags.wantsCSV():
		record := func(d string) []string { return []string{d} }
		writer := sheet.New(unescaped(stdio.out), []string{"destination"}, record)
		return cmp.Or(sheet.WriteAll(writer, slices.Values(destinations)), flags.failIfIncomplete(lacksSome))
	case len(destinations) == 0:
		_, err = fmt.Fprintln(stdio.out, "There are no timers.")
		return err
	}
	hint := "These destinations have timers or schedules: see `ladder timers list DESTINATION` and `ladder timers schedules`."
	if slices.ContainsFunc(destinations, isForExchange) {
		hint += " For an exchange, pass --exchange NAME ROUTING-KEY."
	}
	for i, destination := range destinations {
		destinations[i] = timerroute.Describe(destination)
	}
	_, err = fmt.Fprintln(stdio.out, strings.Join(destinations, "\n"))
	printProse(stdio.err, hint)
	return err
}

func (c *timersListCommand) hasPeriod() bool { return len(c.Since)+len(c.Until) > 0 }

func (c *timersListCommand) filter() (filter timer.Filter, err error) {
	if err := (filterFlags{Since: c.Since, Until: c.Until}).check(); err != nil {
		return filter, err
	}
	filter = timer.Filter{
		Destination: c.destination,
		Prefix:      c.Prefix,
		Contains:    optional.OrZero(c.Search),
		Unsendable:  c.Unsendable,
	}
	since, until := strings.Join(c.Since, ""), strings.Join(c.Until, "")
	filter.Since, filter.Until, err = commandline.ParseComingPeriod(since, until, time.Local, time.Now())
	if err != nil {
		return filter, fmt.Errorf("%w: --%w", errUsage, err)
	}
	return filter, nil
}

// readByDueTime yields up to limit timers in order of due time, and reports whether there are more.
// Each page has its own connection and --timeout.
func readByDueTime(ctx context.Context, flags *ladderFlags, filter timer.Filter, limit int, yield func(timer.DueEntry) bool) (more bool, err error) {
	var options timer.DueOptions
	if !flags.wantsJSON() && !flags.wantsCSV() {
		options.BodyBytes = timerBodyBytes
	}
	for left := limit; ; {
		var page []timer.DueEntry
		options.Limit = min(left, timersPageSize-1) + 1 // one extra row reveals whether the list goes on
		err := flags.withTimers(ctx, func(ctx context.Context, timers *timer.Timers, db *pgx.Conn) (err error) {
			page, err = timers.ListDue(ctx, db, filter, options)
			return err
		})
		for _, options.After = range page {
			if left == 0 || !yield(options.After) {
				return true, nil
			}
			left--
		}
		if err != nil || len(page) < options.Limit {
			return false, err
		}
	}
}

// printTotal says how many timers are due in the filter's period.
func printTotal(ctx context.Context, flags *ladderFlags, stdio streams, filter timer.Filter) error {
	return flags.withTimers(ctx, func(ctx context.Context, timers *timer.Timers, db *pgx.Conn) error {
		total, err := timers.CountDue(ctx, db, filter)
		if err != nil {
			return err
		}
		text := fmt.Sprintf("In all, %d timers are due", total[0])
		if total[0] == 1 {
			text = "In all, 1 timer is due"
		}
		if !filter.Since.IsZero() {
			text += " from " + filter.Since.Format(commandline.WithOffset)
		}
		if !filter.Until.IsZero() {
			text += " until " + filter.Until.Format(commandline.WithOffset)
		}
		printProse(stdio.err, text+", not counting the coming runs of schedules. `ladder timers schedules` lists those.")
		return nil
	})
}
