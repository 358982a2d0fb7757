package ladderui

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/timersearch"
)

var errDatabaseInUse = errors.New("other searches are reading the database: try again when they have finished")

// searchTimers is the database's part of the page "find".
func (h *handler) searchTimers(ctx context.Context, text string, permit permitFunc) ([]timersearch.Table, error) {
	scope, gaps, err := h.permittedTimers(ctx, permit)
	if err != nil {
		return nil, err
	}
	var tables []timersearch.Table
	err = h.readForSearch(ctx, func(ctx context.Context) (err error) {
		tables, err = inside.Of(h.Timers).Search(ctx, h.Timers, h.Database, text, scope)
		return err
	})
	if err != nil {
		return nil, err
	}
	// The answer would say of a table without rows that all of it lacks the text.
	tables = slices.DeleteFunc(tables, func(table timersearch.Table) bool {
		_, isLimited := scope[table.Name]
		hasGap := slices.ContainsFunc(gaps, func(gap timersearch.Table) bool { return gap.Name == table.Name })
		isPartial := isLimited || hasGap
		return isPartial && len(table.Rows) == 0 && table.Err == nil
	})
	return append(tables, gaps...), nil
}

// readForSearch lets one search at a time read the database, because that takes seconds, and the
// service may need the same pool for its own work. Each call restarts the search's time, so earlier
// calls of Authorize don't count.
func (h *handler) readForSearch(ctx context.Context, read func(context.Context) error) error {
	ctx, cancel := deadline.Restart(ctx)
	defer cancel()
	unlock, err := h.taskLocks.lock(ctx, "find", lockTimeout)
	if err != nil {
		return errDatabaseInUse
	}
	defer unlock()
	return read(ctx)
}

// permittedTimers returns what the user may search, and a gap for each list that is limited. A list
// without a destination shows all of them, so permittedTimers asks about single destinations only
// if that list is refused.
func (h *handler) permittedTimers(ctx context.Context, permit permitFunc) (scope timersearch.Scope, gaps []timersearch.Table, err error) {
	timersRefusal := permit(overview.Place{Kind: overview.Timers})
	schedulesRefusal := permit(overview.Place{Kind: overview.Schedules})
	if timersRefusal == nil && schedulesRefusal == nil {
		return nil, nil, nil
	}
	var destinations []string
	err = h.readForSearch(ctx, func(ctx context.Context) (err error) {
		destinations, err = h.Timers.Destinations(ctx, h.Database)
		return err
	})
	if err != nil {
		return nil, nil, err
	}
	scope = timersearch.Scope{}
	var timersGap error
	if timersRefusal != nil {
		var allowed []string
		allowed, timersGap = allowedDestinations(overview.Timers, destinations, permit, timersRefusal)
		scope[timersearch.Timers] = allowed
		scope[timersearch.Outbox] = allowed // the lists of timers include the outbox
		gaps = append(gaps, timersearch.Table{Name: timersearch.Timers, Err: timersGap})
	}
	if schedulesRefusal != nil {
		allowed, gap := allowedDestinations(overview.Schedules, destinations, permit, schedulesRefusal)
		scope[timersearch.Schedules] = allowed
		gaps = append(gaps, timersearch.Table{Name: timersearch.Schedules, Err: gap})
	}
	if scope.HidesContentOfSchedules() {
		gap := fmt.Errorf("bodies and headers were %w", timersGap)
		gaps = append(gaps, timersearch.Table{Name: timersearch.Schedules, Err: gap})
	}
	return scope, gaps, nil
}

// allowedDestinations asks about each destination after the refusal of the list of all. It also
// returns why the other destinations are not searched.
func allowedDestinations(kind overview.PlaceKind, destinations []string, permit permitFunc, refusal error) (allowed []string, gap error) {
	for _, destination := range destinations {
		if err := permit(overview.Place{Kind: kind, Name: destination}); err != nil {
			refusal = err
		} else {
			allowed = append(allowed, destination)
		}
	}
	if len(allowed) > 0 {
		return allowed, fmt.Errorf("%w for some destinations", refusal)
	}
	return nil, refusal
}
