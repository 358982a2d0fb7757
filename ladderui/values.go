package ladderui

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"
)

// A valueCount counts the messages whose error text contains a certain value, such as a host name.
// Values are the parts in which otherwise equal error texts differ.
type valueCount struct {
	Text     string
	Messages int
	Since    time.Time
}

// A valueCounter counts values by their text. A nil valueCounter is ready to use.
type valueCounter map[string]valueCount

const (
	maxShownValues     = 4
	maxValuesPerReason = 5
	// maxValues limits the memory of a valueCounter. It leaves room for all values of the two sets
	// that the overview merges: failed messages and retries.
	maxValues = 2 * maxValuesPerReason * maxGroupedMessages
)

// add records that n messages contain each of the texts.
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

func (t *valueCounter) merge(other valueCounter) {
	for _, v := range other {
		t.add([]string{v.Text}, v.Messages, v.Since)
	}
}

// mostFrequent returns the most frequent hosts. If there are no hosts, it returns the most frequent
// words instead. A word must occur in a tenth of the messages and at least twice, which excludes
// unique IDs.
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

// earlier returns the earlier of two times, ignoring a zero time.
func earlier(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}
