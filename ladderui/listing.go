package ladderui

import (
	"html/template"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder/timer"
)

// keysPerPage is the size of a page of timers or schedules.
const keysPerPage = 100

// A listing holds the filter and the pagination of a list of timers or schedules.
type listing struct {
	Destinations               []string
	Destination, Search        string // Destination is "" for all
	OnlyKey                    string // selects exactly this key of Destination, instead of Search
	Unsendable, Stopped        bool
	Since, Until, Zone         string // used only for timers; see selectPeriod
	MayChange                  bool
	Next                       template.URL
	pageName                   string
	afterDestination, afterKey string // identify the last row of the previous page
	afterDue, afterID          string // due time and message ID of the previous page's last timer
}

func newListing(r *request, page string) listing {
	query := r.URL.Query() // not r.Form, where the "destination" of a POST body would override the list's filter
	if only := query.Get("destination"); only != "" && query.Get("from") != only {
		query.Del("from") // where the list begins would tell whether another destination has the key
	}
	return listing{
		Unsendable:       page == "timers" && isOn(query.Get("unsendable")),
		Stopped:          page == "schedules" && isOn(query.Get("stopped")),
		Destination:      query.Get("destination"),
		Search:           strings.TrimSpace(query.Get("search")),
		OnlyKey:          query.Get("only"),
		MayChange:        r.mayChange,
		pageName:         page,
		afterDestination: query.Get("from"),
		afterKey:         query.Get("after"),
		afterDue:         query.Get("due"),
		afterID:          query.Get("id"),
		Since:            strings.TrimSpace(query.Get("since")),
		Until:            strings.TrimSpace(query.Get("until")),
		Zone:             query.Get("zone"),
	}
}

// Link returns the URL of this page. The arguments are name-value pairs of parameters to change.
func (l *listing) Link(changes ...string) template.URL {
	cursor := []string{"from", l.afterDestination, "after", l.afterKey, "due", l.afterDue, "id", l.afterID}
	return l.First(slices.Concat(cursor, []string{"only", l.OnlyKey}, changes)...)
}

// First is like Link, but returns the URL of the list's first page.
func (l *listing) First(changes ...string) template.URL {
	pairs := []string{"destination", l.Destination, "search", l.Search, "since", l.Since, "until", l.Until, "zone", l.Zone}
	if l.Unsendable {
		pairs = append(pairs, "unsendable", "1")
	}
	if l.Stopped {
		pairs = append(pairs, "stopped", "1")
	}
	return pageURL(l.pageName, append(pairs, changes...)...)
}

func (l *listing) HasPrevious() bool { return l.afterDestination != "" }

func (l *listing) selectedDestinations() []string {
	if l.Destination != "" {
		return []string{l.Destination}
	}
	return l.Destinations
}

// fill fills the page, one destination after another. The callback adds a destination's rows to the
// page, and returns the timer keys or schedule keys of those rows.
func (l *listing) fill(add func(destination string, options timer.ListOptions) ([]string, error)) error {
	room := keysPerPage
	for _, destination := range l.selectedDestinations() {
		if destination < l.afterDestination {
			continue
		}
		options := timer.ListOptions{Contains: l.Search, Unsendable: l.Unsendable, Stopped: l.Stopped, Limit: room}
		if destination == l.afterDestination {
			options.After = l.afterKey
		}
		keys, err := add(destination, options)
		if err != nil {
			return err
		}
		if room -= len(keys); room <= 0 {
			l.Next = l.Link("from", destination, "after", keys[len(keys)-1])
			break
		}
	}
	return nil
}
