package overview

import (
	"context"
	"slices"

	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/internal/text/timerroute"
	"github.com/rabbitladder/ladder/internal/timersearch"
)

// searchTimers searches the timers, the outbox and the schedules. If the database does not answer,
// it returns the error and a gap.
func (s Search) searchTimers(ctx context.Context) (answer Answer, err error) {
	if s.SearchTimers == nil {
		answer.NotSearched = []string{"No database is configured, so timers and schedules were not searched."}
		return answer, nil
	}
	tables, err := s.SearchTimers(ctx, s.Text)
	if err != nil {
		answer.Places = databaseGap(ctx, err)
		return answer, err
	}
	for _, table := range tables {
		answer.Places = append(answer.Places, s.placesOf(table)...)
	}
	return answer, nil
}

func databaseGap(ctx context.Context, err error) []Place {
	return []Place{{Kind: Timers, Gap: "timers and schedules: " + describeError(err), OutOfTime: ctx.Err() != nil}}
}

// placesOf returns a place for each destination with matches, and one for the table's gap.
func (s Search) placesOf(table timersearch.Table) (places []Place) {
	kind := PlaceKind(table.Name)
	for rows := table.Rows; len(rows) > 0; {
		end := slices.IndexFunc(rows, func(r timersearch.Row) bool { return r.Destination != rows[0].Destination })
		if end < 0 {
			end = len(rows)
		}
		places = append(places, s.describeRows(kind, rows[:end]))
		rows = rows[end:]
	}
	switch {
	case table.Err != nil:
		return append(places, Place{Kind: kind, Gap: placeTitles[kind] + ": " + describeError(table.Err)})
	case table.IsCut:
		gap := placeTitles[kind] + ": the search stopped after " + humanize.Number(len(table.Rows)) + " matches. Search for a longer text."
		return append(places, Place{Kind: kind, Gap: gap})
	case len(places) == 0:
		return []Place{{Kind: kind}}
	}
	return places
}

// describeRows describes the matches of one destination. The lists of timers and schedules search
// only keys, so a row with the text in its body needs a command of its own. Of the keys with a
// prefix, the list begins with the prefix itself.
func (s Search) describeRows(kind PlaceKind, rows []timersearch.Row) Place {
	place := Place{
		Kind:    kind,
		Name:    rows[0].Destination,
		Matches: len(rows),
		Summary: summarizeRows(kind, rows),
	}
	verb := "timers list"
	if kind == Schedules {
		verb = "timers schedules"
	}
	if !slices.ContainsFunc(rows, func(r timersearch.Row) bool { return !r.KeyMatches }) {
		place.Commands = []string{s.timersCommand(verb, place.Name, suggest.Flag("--search", s.Text))}
		return place
	}
	for _, row := range rows {
		place.Keys = append(place.Keys, row.Key)
	}
	place.Keys = slices.Compact(place.Keys) // the outbox can have several rows with one key
	for _, key := range place.Keys[:min(len(place.Keys), MaxNamedKeys)] {
		place.Commands = append(place.Commands, s.timersCommand(verb+" --most 1", place.Name, suggest.Flag("--prefix", key)))
	}
	return place
}

// timersCommand is like [Search.command], but its argument can be an empty routing key.
func (s Search) timersCommand(verb, destination, filter string) string {
	verb, argument := timerroute.Command(verb, destination)
	if argument == "" {
		verb += suggest.Arguments(suggest.Word, argument)
	}
	return s.command(s.DatabaseFlags, verb, argument, filter)
}

func summarizeRows(kind PlaceKind, rows []timersearch.Row) string {
	var named []string
	for _, row := range rows[:min(len(rows), MaxNamedKeys)] {
		text := QuoteKey(row.Key)
		if row.LastError != "" {
			text += " (not sent: " + humanize.Shorten(row.LastError, maxLabelBytes) + ")"
		} else if !row.Due.IsZero() {
			text += " (due " + fromNow(row.Due) + ")"
		}
		named = append(named, text)
	}
	count := humanize.Count(len(rows), "timer")
	switch kind {
	case Outbox:
		count += " in the outbox"
	case Schedules:
		count = humanize.Count(len(rows), "schedule")
	default:
	}
	return count + " for " + timerroute.Describe(rows[0].Destination) + ": " + ListKeys(named, len(rows))
}
