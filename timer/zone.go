package timer

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder/timer/internal/storage"
)

// misleadingZones are valid zones that most people take for another: 9:00 in EST is 10:00 in New
// York in July. The parser accepts them, so that relays keep running the stored schedules.
var misleadingZones = map[string]struct{ seasonal, fixed string }{
	"EST": {seasonal: "America/New_York", fixed: "America/Panama"},
	"MST": {seasonal: "America/Denver", fixed: "America/Phoenix"},
}

// checkZones refuses a schedule with a misleading zone, unless the schedule is already stored with
// that zone. checkZones uses db only if a schedule has such a zone.
func (t *Timers) checkZones(ctx context.Context, db DB, schedules []storage.Recurring) error {
	keysByDestination := make(map[string][]string)
	for _, s := range schedules {
		if _, misleading := misleadingZones[s.Zone]; misleading {
			keysByDestination[s.Destination] = append(keysByDestination[s.Destination], s.Key)
		}
	}
	stored := make(map[string]map[string]string) // zones by destination and key
	for destination, keys := range keysByDestination {
		zones, err := t.storedZones(ctx, db, destination, keys)
		if err != nil {
			return err
		}
		stored[destination] = zones
	}
	for _, s := range schedules {
		if meant, misleading := misleadingZones[s.Zone]; misleading && stored[s.Destination][s.Key] != s.Zone {
			return fmt.Errorf("%w: Zone %q has no daylight saving time: use %s, or %s for the same offset all year (destination %q, key %q)",
				ErrInvalidSchedule, s.Zone, meant.seasonal, meant.fixed, s.Destination, s.Key)
		}
	}
	return nil
}

// storedZones returns the zones of stored schedules by key, for the given keys and maybe others. It
// reads the whole range of the keys, because a query for each key would be slow for a long list.
func (t *Timers) storedZones(ctx context.Context, db DB, destination string, keys []string) (map[string]string, error) {
	last := slices.Max(keys)
	options := ListOptions{Prefix: commonPrefix(slices.Min(keys), last), Limit: len(keys)}
	zones := make(map[string]string)
	for {
		page, _, err := t.store.SchedulePage(ctx, db, destination, options)
		for _, e := range page {
			zones[e.Key] = e.Zone
			options.After = e.Key
		}
		if err != nil || len(page) < options.Limit || options.After >= last {
			return zones, err
		}
		options.Limit *= 2 // other schedules lie between the keys
	}
}

// commonPrefix returns the whole characters that both a and b begin with.
func commonPrefix(a, b string) string {
	for i, r := range a {
		if !strings.HasPrefix(b[i:], string(r)) {
			return a[:i]
		}
	}
	return a
}
