package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"iter"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5"

	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/timer"
)

const (
	timersPageSize = 10_000
	// destinationsPerPage limits the destinations in one page. Each destination needs its own
	// query, and the whole page must be read within --timeout.
	destinationsPerPage = 50
	// maxDestinations is the largest number of results that timer.Timers.Destinations returns.
	maxDestinations = 1000
)

// A pagedList lists timers or schedules. It reads entries of type E, and prints rows of type Row.
type pagedList[E, Row any] struct {
	pluralNoun  string // "timers" or "schedules"
	destination string // empty selects all destinations
	options     timer.ListOptions
	limit       int
	fetchPage   func(*timer.Timers, context.Context, timer.DB, string, timer.ListOptions) ([]E, error)
	key         func(E) string
	row         func(destination string, entry E) Row
	print       func(io.Writer, iter.Seq[Row]) error
}

func (l pagedList[E, Row]) run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	destinations := []string{l.destination}
	isIncomplete := false
	if l.destination == "" {
		all, lacksSome, err := timerDestinations(ctx, flags, stdio)
		isIncomplete = lacksSome
		if err != nil {
			return err
		}
		// If there are no destinations, query a dummy one, so that a missing table or permission is
		// still reported.
		destinations = all
		if len(all) == 0 {
			destinations = []string{"any"}
		}
	}
	err := l.show(stdio, func(yield func(Row) bool) (bool, error) { return l.read(ctx, flags, destinations, yield) })
	return cmp.Or(err, flags.failIfIncomplete(isIncomplete))
}

// show prints the rows from the read function, and tells the user if --most has cut the list.
func (l pagedList[E, Row]) show(stdio streams, read func(yield func(Row) bool) (more bool, err error)) error {
	var more bool
	err := printList(stdio.out, l.print, func(yield func(Row) bool) (err error) {
		more, err = read(yield)
		return err
	})
	switch {
	case err != nil || !more:
	case l.limit == 1:
		printProse(stdio.err, fmt.Sprintf("There are more %s than this one. Use --most to list them.", l.pluralNoun))
	default:
		printProse(stdio.err, fmt.Sprintf("There are more than these %d %s. Use --most to list them.", l.limit, l.pluralNoun))
	}
	return err
}

// read yields up to l.limit rows. Each page has its own connection and --timeout, so that blocked
// output, as with a pager, does not cause a timeout.
func (l pagedList[E, Row]) read(ctx context.Context, flags *ladderFlags, destinations []string, yield func(Row) bool) (more bool, err error) {
	left := l.limit
	cursor := &listCursor{destinations: destinations}
	for len(cursor.destinations) > 0 {
		var page []destinationEntry[E]
		err := flags.withTimers(ctx, func(ctx context.Context, timers *timer.Timers, db *pgx.Conn) (err error) {
			size := min(left, timersPageSize-1) + 1 // one extra row reveals whether the list goes on
			page, err = l.nextPage(ctx, timers, db, cursor, size)
			return err
		})
		if err != nil {
			return false, err
		}
		for _, e := range page {
			if left == 0 || !yield(l.row(e.destination, e.entry)) {
				return true, nil
			}
			left--
		}
	}
	return false, nil
}

// A listCursor is the start of the next page: the entry after afterKey in destinations[0].
type listCursor struct {
	destinations []string
	afterKey     string
}

type destinationEntry[E any] struct {
	destination string
	entry       E
}

// nextPage reads a page of the given size, one destination after another, and advances the cursor.
func (l pagedList[E, Row]) nextPage(ctx context.Context, timers *timer.Timers, db timer.DB, cursor *listCursor, size int) (page []destinationEntry[E], err error) {
	options := l.options
	for _, destination := range cursor.destinations[:min(len(cursor.destinations), destinationsPerPage)] {
		options.After = cursor.afterKey
		options.Limit = size - len(page)
		entries, err := l.fetchPage(timers, ctx, db, destination, options)
		if err != nil {
			return nil, err
		}
		for _, entry := range entries {
			page = append(page, destinationEntry[E]{destination, entry})
		}
		if len(page) >= size {
			cursor.afterKey = l.key(entries[len(entries)-1])
			break
		}
		cursor.destinations = cursor.destinations[1:]
		cursor.afterKey = ""
	}
	return page, nil
}

// timerDestinations returns the destinations that have timers or schedules, and tells the user
// which ones it leaves out.
func timerDestinations(ctx context.Context, flags *ladderFlags, stdio streams) (destinations []string, lacksSome bool, err error) {
	var invalid []string
	err = flags.withTimers(ctx, func(ctx context.Context, timers *timer.Timers, db *pgx.Conn) (err error) {
		destinations, invalid, err = inside.Of(timers).Destinations(ctx, timers, db)
		return err
	})
	if len(invalid) > 0 {
		printProse(stdio.err, fmt.Sprintf("This list leaves out the timers and schedules with an invalid destination, such as %.300q. "+
			"Relays can't send them, so correct or delete them by SQL.", invalid[0]))
	}
	all := slices.Concat(destinations, invalid)
	isCut := len(all) >= maxDestinations
	if isCut {
		printProse(stdio.err, fmt.Sprintf("This list covers only the first %d destinations, up to %q. Name a later one to list it.", len(all), slices.Max(all)))
	}
	return destinations, isCut || len(invalid) > 0, err
}

func errorCell(failure string) cell {
	if failure == "" {
		return cell{text: "-"}
	}
	return cell{text: strconv.Quote(excerpt(failure)), short: collapseSpace(failure), style: bad}
}
