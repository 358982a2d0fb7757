package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/timer"
)

func (c *timersListCommand) hasPeriod() bool { return len(c.Since)+len(c.Until) > 0 }

func (c *timersListCommand) filter() (filter timer.Filter, err error) {
	if err := (filterFlags{Since: c.Since, Until: c.Until}).check(); err != nil {
		return filter, err
	}
	filter = timer.Filter{Destination: c.Destination, Prefix: c.Prefix, Contains: valueOrZero(c.Search), Unsendable: c.Unsendable}
	filter.Since, filter.Until, err = commandline.ParseComingPeriod(strings.Join(c.Since, ""), strings.Join(c.Until, ""), time.Local, time.Now())
	if err != nil {
		return filter, fmt.Errorf("%w: --%w", errUsage, err)
	}
	return filter, nil
}

// readDue yields up to limit timers in order of due time, and reports whether there are more. Each
// page has its own connection and --timeout.
func readDue(ctx context.Context, flags *ladderFlags, filter timer.Filter, limit int, yield func(timer.DueEntry) bool) (more bool, err error) {
	var options timer.DueOptions
	for left := limit; ; {
		var page []timer.DueEntry
		options.Limit = min(left, timersPageSize-1) + 1 // one more than is shown, to see whether there are more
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
		fmt.Fprintln(stdio.err, text+", not counting the coming runs of schedules. `ladder timers schedules` lists those.")
		return nil
	})
}
