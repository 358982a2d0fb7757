package ladderui

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/timersearch"
)

var errDatabaseInUse = errors.New("other searches are reading the database: try again when they have finished")

// searchTimers is the database's part of the page "find". One search runs at a time, because it
// takes seconds, and the service may need the same pool for its own work. permit can be nil.
func (h *handler) searchTimers(ctx context.Context, text string, permit permitFunc) ([]timersearch.Table, error) {
	unlock, err := h.taskLocks.lock(ctx, "find", lockTimeout)
	if err != nil {
		return nil, errDatabaseInUse
	}
	defer unlock()
	if permit == nil {
		return inside.Of(h.Timers).Search(ctx, h.Timers, h.Database, text)
	}

	destinations, err := h.Timers.Destinations(ctx, h.Database)
	if err != nil {
		return nil, err
	}
	scope := timersearch.Scope{}
	var gaps []timersearch.Table
	if allowed, refusal := allowedDestinations(overview.Timers, destinations, permit); refusal != nil {
		scope[timersearch.Timers] = allowed
		scope[timersearch.Outbox] = allowed // the lists of timers include the outbox
		gaps = append(gaps, timersearch.Table{Name: timersearch.Timers, Err: refusal})
	}
	if allowed, refusal := allowedDestinations(overview.Schedules, destinations, permit); refusal != nil {
		scope[timersearch.Schedules] = allowed
		gaps = append(gaps, timersearch.Table{Name: timersearch.Schedules, Err: refusal})
	}
	tables, err := inside.Of(h.Timers).SearchIn(ctx, h.Timers, h.Database, text, scope)
	if err != nil {
		return nil, err
	}
	// The answer would say of a table without rows that all of it lacks the text.
	tables = slices.DeleteFunc(tables, func(table timersearch.Table) bool {
		_, isLimited := scope[table.Name]
		return isLimited && len(table.Rows) == 0 && table.Err == nil
	})
	return append(tables, gaps...), nil
}

// allowedDestinations returns the destinations that the user may search. The refusal is nil if the
// user may see each of them, and also the list of all.
func allowedDestinations(kind overview.PlaceKind, destinations []string, permit permitFunc) (allowed []string, refusal error) {
	refusal = permit(overview.Place{Kind: kind})
	for _, destination := range destinations {
		if err := permit(overview.Place{Kind: kind, Name: destination}); err != nil {
			refusal = err
		} else {
			allowed = append(allowed, destination)
		}
	}
	if refusal != nil && len(allowed) > 0 {
		refusal = fmt.Errorf("%w for some destinations", refusal)
	}
	return allowed, refusal
}
