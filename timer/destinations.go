package timer

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
)

// The recursive query jumps from one destination to the next in the primary key indexes, so its
// cost does not depend on the number of timers. The %s in destinationsFormat takes one
// nextDestinationFormat for each table.
const (
	destinationsFormat = `
WITH RECURSIVE found (destination) AS (
    SELECT ''::text COLLATE "C"
    UNION ALL
    SELECT least(%s) FROM found WHERE found.destination IS NOT NULL
)
SELECT coalesce(json_agg(destination), '[]')::text FROM (SELECT destination FROM found WHERE destination <> '' LIMIT 1000) AS listed`
	nextDestinationFormat = `(SELECT min(t.destination) FROM ladder.%s AS t WHERE t.destination > found.destination)`
)

// Destinations returns the destinations that have timers or schedules, sorted, up to a thousand.
func (t *Timers) Destinations(ctx context.Context, db DB) ([]string, error) {
	return t.store.UsedDestinations(ctx, db)
}

func (p postgres) UsedDestinations(ctx context.Context, db DB) ([]string, error) {
	access, err := p.scheduleAccess(ctx, db)
	if err != nil {
		return nil, p.withHint(err)
	}
	next := []string{fmt.Sprintf(nextDestinationFormat, "timers"), fmt.Sprintf(nextDestinationFormat, "outbox")}
	if access.canRead {
		next = append(next, fmt.Sprintf(nextDestinationFormat, "recurring"))
	}
	var page string
	if err := p.queryRow(ctx, db, fmt.Sprintf(destinationsFormat, strings.Join(next, ", "))).Scan(&page); err != nil {
		return nil, err
	}
	var destinations []string
	err = json.Unmarshal([]byte(page), &destinations)
	return destinations, err
}
