package ladderui

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"
)

// A valueCount is a part of a reason that differs within a group, such as a host.
type valueCount struct {
	Text     string
	Messages int
	Since    time.Time
}

// A valueCounter counts values by their text. Its zero value is empty.
type valueCounter map[string]valueCount

const (
	maxShownValues     = 4
	maxValuesPerReason = 5
	// maxValues limits the memory of a tally. The failed messages and the retries that the overview
	// merges cannot reach it.
	maxValues = 2 * maxValuesPerReason * maxGroupedMessages
)

// add counts the values of n messages.
func (t *valueCounter) add(texts []string, n int, since time.Time) {
	for i, text := range texts[:min(len(texts), maxValuesPerReason)] {
		v, known := (*t)[text]
		if slices.Contains(texts[:i], text) || !known && len(*t) == maxValues {
			continue
		}
		if *t == nil {
			*t = valueCounter{}
		}
		if !known {
			v.Text = strings.Clone(text)
		}
		(*t)[v.Text] = valueCount{v.Text, v.Messages + n, earlier(v.Since, since)}
	}
}

// merge adds the counts of another tally.
func (t *valueCounter) merge(other valueCounter) {
	for _, v := range other {
		t.add([]string{v.Text}, v.Messages, v.Since)
	}
}

// mostFrequent returns the most frequent hosts of some messages. Without hosts it returns the words that
// many of them share, which leaves out identifiers.
func mostFrequent(hosts, words valueCounter, messages int) []valueCount {
	all := slices.Collect(maps.Values(hosts))
	if len(all) == 0 {
		all = slices.DeleteFunc(slices.Collect(maps.Values(words)), func(v valueCount) bool { return v.Messages < max(2, messages/10) })
	}
	slices.SortFunc(all, func(a, b valueCount) int {
		return cmp.Or(cmp.Compare(b.Messages, a.Messages), cmp.Compare(a.Text, b.Text))
	})
	return slices.Clone(all[:min(len(all), maxShownValues)])
}

// earlier returns the earlier of two times. A zero time is unknown.
func earlier(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}
