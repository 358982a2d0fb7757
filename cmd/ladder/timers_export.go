package main

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/text/timerlines"
	"github.com/rabbitladder/ladder/timer"
)

// exportTimers prints the selected timers as lines for "ladder timers schedule". --timeout limits
// the wait for each timer, so that neither a large table nor a slow reader ends the export.
func exportTimers(ctx context.Context, flags *ladderFlags, stdio streams, filter timer.Filter) error {
	out := bufio.NewWriter(unescaped(stdio.out))
	untilSilence, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var count int
	var cutBy error // the error of an export that has begun
	err := flags.withTimers(ctx, func(_ context.Context, timers *timer.Timers, conn *pgx.Conn) error {
		silence := time.AfterFunc(flags.Timeout, func() { cancel(deadline.Error(flags.Timeout)) })
		defer silence.Stop()
		err := inside.Of(timers).Export(untilSilence, timers, conn, filter, func(e timer.DueEntry) error {
			silence.Stop()
			defer silence.Reset(flags.Timeout)
			count++
			err := timerlines.Write(redirect(stdio.out, out), lineOf(e))
			if err != nil {
				cancel(err) // or the driver would read all other rows
			}
			return err
		})
		if err == nil || count == 0 {
			return err
		}
		cutBy = cmp.Or(context.Cause(untilSilence), fmt.Errorf("%w: %w", errDatabaseUnreachable, err))
		return nil
	})
	if err != nil {
		return err
	}
	if err := cmp.Or(cutBy, out.Flush()); err != nil {
		return fmt.Errorf("the export is incomplete: %w", err)
	}
	fmt.Fprintf(stdio.err, "Exported %s. An export leaves out schedules.\n", pluralize(count, "timer"))
	if count == 0 {
		printExchangeHint(ctx, flags, stdio, filter.Destination)
	}
	return nil
}

func lineOf(e timer.DueEntry) timerlines.Timer {
	return timerlines.Timer{
		Destination: e.Destination,
		Key:         e.Key,
		At:          e.Due,
		Deadline:    e.Deadline,
		ContentType: e.ContentType,
		Headers:     e.Headers,
		Body:        e.Body,
		MessageID:   e.MessageID,
		Attempts:    e.Attempts,
		Error:       e.Error,
		Unsendable:  e.Unsendable,
	}
}

// entryOf is the inverse of lineOf.
func entryOf(line timerlines.Timer) timer.DueEntry {
	return timer.DueEntry{
		Destination: line.Destination,
		Key:         line.Key,
		Due:         line.At,
		Deadline:    line.Deadline,
		ContentType: line.ContentType,
		Headers:     line.Headers,
		Body:        line.Body,
		MessageID:   line.MessageID,
		Attempts:    line.Attempts,
		Error:       line.Error,
		Unsendable:  line.Unsendable,
	}
}
