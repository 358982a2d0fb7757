package ladderui

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"
)

// A value is a part of a reason that differs within a group, such as a host.
type value struct {
	Text     string
	Messages int
	Since    time.Time
}

// A tally counts values by their text. Its zero value is empty.
type tally map[string]value

const (
	shownValues     = 4
	valuesPerReason = 5
	// maxValues limits the memory of a tally. The failed messages and the retries that the overview
	// merges cannot reach it.
	maxValues = 2 * valuesPerReason * exactMessages
)

// add counts the values of n messages.
func (t *tally) add(texts []string, n int, since time.Time) {
	for i, text := range texts[:min(len(texts), valuesPerReason)] {
		v, known := (*t)[text]
		if slices.Contains(texts[:i], text) || !known && len(*t) == maxValues {
			continue
		}
		if *t == nil {
			*t = tally{}
		}
		if !known {
			v.Text = strings.Clone(text)
		}
		(*t)[v.Text] = value{v.Text, v.Messages + n, earlier(v.Since, since)}
	}
}

// merge adds the counts of another tally.
func (t *tally) merge(other tally) {
	for _, v := range other {
		t.add([]string{v.Text}, v.Messages, v.Since)
	}
}

// frequent returns the most frequent hosts of some messages. Without hosts it returns the words that
// many of them share, which leaves out identifiers.
func frequent(hosts, words tally, messages int) []value {
	all := slices.Collect(maps.Values(hosts))
	if len(all) == 0 {
		all = slices.DeleteFunc(slices.Collect(maps.Values(words)), func(v value) bool { return v.Messages < max(2, messages/10) })
	}
	slices.SortFunc(all, func(a, b value) int { return cmp.Or(cmp.Compare(b.Messages, a.Messages), cmp.Compare(a.Text, b.Text)) })
	return slices.Clone(all[:min(len(all), shownValues)])
}

// earlier returns the earlier of two times. A zero time is unknown.
func earlier(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}
