package ladderui

import (
	"fmt"
	"html/template"
	"strconv"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

// A selection holds the URL parameters that select messages of a queue. Lists, downloads and
// buttons all use this type, so that they agree on which messages are selected.
type selection struct {
	Queue, Group string
	ForKey       string // see parseForKey
	// The search form's fields. In Since and Until, parseSelection replaces a relative time such as
	// "2h ago", "now" or "18:06" with a timestamp.
	Text, Except, Since, Until, Zone string
	Expired                          string // see parseExpired

	filter    ops.Filter
	expiredBy time.Time
	zone      *time.Location
}

const maxSearchBytes = 1000

// parseSelection returns the request's selection. The text fields are set even after an error, so
// that the form can show the user's input again.
func parseSelection(r *request) (s selection, err error) {
	typed := func(name string) string { return strings.TrimSpace(r.FormValue(name)) }
	s = selection{
		Queue:  r.FormValue("queue"),
		Group:  r.FormValue("group"),
		Text:   typed("search"),
		Except: typed("except"),
		Since:  typed("since"),
		Until:  typed("until"),
		Zone:   typed("zone"),
	}
	if s.Expired, s.expiredBy, err = parseExpired(typed("expired")); err != nil {
		return s, err
	}
	if n := max(len(s.Text), len(s.Except)); n > maxSearchBytes {
		return s, fmt.Errorf("the text to search for has %s: must have at most %s", humanize.Count(n, "byte"), humanize.Number(maxSearchBytes))
	}
	if s.zone, err = parseZone(s.Zone); err != nil {
		return s, err
	}
	s.filter = ops.Filter{Text: s.Text, Except: s.Except}
	s.ForKey, s.filter.Key = parseForKey(r)
	since, until, err := commandline.ParsePeriod(s.Since, s.Until, s.zone, time.Now())
	if err != nil {
		return s, err
	}
	s.Since, s.filter.Since = toAbsoluteTime(s.Since, since, s.zone)
	s.Until, s.filter.Until = toAbsoluteTime(s.Until, until, s.zone)
	return s, nil
}

// parseForKey returns the customer key (ConsumerConfig.Key) that the request selects, or "" and
// nil. Links and forms carry the key in quotes, because pageURL drops empty values and browsers
// change line breaks.
func parseForKey(r *request) (quoted string, key *string) {
	text := r.FormValue("for-key")
	if !r.Form.Has("for-key") {
		return "", nil
	}
	if unquoted, err := strconv.Unquote(text); err == nil {
		text = unquoted
	}
	return strconv.Quote(text), &text
}

// toAbsoluteTime takes a bound of a period, both as typed and as parsed. Unless the bound is empty
// or has a date, it returns a timestamp in whole seconds, as text and as a time. The meaning of
// "2h", "now" or "18:06" changes, so a button pressed later would not affect the same messages that
// the list showed.
func toAbsoluteTime(typed string, at time.Time, zone *time.Location) (string, time.Time) {
	if _, err := commandline.ParseTime(typed, zone); err == nil || at.IsZero() {
		return typed, at
	}
	at = at.Truncate(time.Second)
	return at.In(zone).Format(commandline.WithOffset), at
}

// HasFilter reports whether the user searches by customer key, text, time or deadline.
func (s selection) HasFilter() bool { return s.ForKey+s.Text+s.Except+s.Since+s.Until+s.Expired != "" }

// Link returns the URL of a page with the selection. Further arguments are name-value pairs that
// add or replace URL parameters.
func (s selection) Link(page string, more ...string) template.URL {
	pairs := []string{
		"queue", s.Queue,
		"group", s.Group,
		"for-key", s.ForKey,
		"search", s.Text,
		"except", s.Except,
		"since", s.Since,
		"until", s.Until,
		"expired", s.Expired,
		"zone", s.Zone,
	}
	return pageURL(page, append(pairs, more...)...)
}

func (s selection) matchFailed(d *ladder.Delivery) (m message, selected bool) {
	m = newFailedMessage(d)
	if s.inGroup(m) && s.matchesDeadline(m) {
		var err error
		selected, err = s.filter.CheckFailed(d)
		m.unsearchable = err != nil
	}
	return m, selected
}

func (s selection) matchParked(p ops.Parked) (m message, selected bool) {
	m = newParkedMessage(p)
	if s.inGroup(m) && s.matchesDeadline(m) {
		var err error
		selected, err = s.filter.CheckParked(p)
		m.unsearchable = err != nil
	}
	return m, selected
}
