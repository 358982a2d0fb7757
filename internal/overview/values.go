package overview

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/text/cause"
)

// A Value counts the messages whose error text contains a certain value. A value is a variable
// part of the text, such as a host name. In Reason.Keys, it is a customer key.
type Value struct {
	Text     string    `json:"text"`
	Messages int       `json:"messages"`
	Since    time.Time `json:"since,omitzero"`
	// Failed is how many of the messages of a [Reason] are in a failed queue.
	Failed int `json:"-"`
}

// ValuesNotIn returns the values that are worth printing below a label. It leaves out each host or
// word that the label shows anyway, such as "int64" in "cannot unmarshal string into int64".
func ValuesNotIn(label string, values []Value) []Value {
	general, words := cause.Of(label, "")
	_, hosts := cause.WithoutHosts(general)
	return slices.DeleteFunc(slices.Clone(values), func(v Value) bool {
		return slices.Contains(hosts, v.Text) || slices.Contains(words, v.Text)
	})
}

// A valueCounter counts values by their text. A nil valueCounter is ready to use.
type valueCounter map[string]Value

const (
	maxShownValues     = 4
	maxValuesPerReason = 5
	// maxValues limits the memory of a valueCounter. The factor is 2 because the overview merges
	// two counters: one for failed messages and one for retries.
	maxValues = 2 * maxValuesPerReason * MaxGroupedMessages
)

// add records that n messages contain each of the texts.
func (t *valueCounter) add(texts []string, n int, since time.Time) {
	for i, text := range texts[:min(len(texts), maxValuesPerReason)] {
		v, known := (*t)[text]
		isRepeat := slices.Contains(texts[:i], text)
		hasNoRoom := !known && len(*t) == maxValues
		if isRepeat || hasNoRoom {
			continue
		}
		if *t == nil {
			*t = valueCounter{}
		}
		if !known {
			v.Text = strings.Clone(text)
		}
		(*t)[v.Text] = Value{Text: v.Text, Messages: v.Messages + n, Since: earlier(v.Since, since)}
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
func mostFrequent(hosts, words valueCounter, messages int) []Value {
	all := slices.Collect(maps.Values(hosts))
	if len(all) == 0 {
		isRare := func(v Value) bool { return v.Messages < max(2, messages/10) }
		all = slices.Collect(maps.Values(words))
		all = slices.DeleteFunc(all, isRare)
	}
	return largest(all, maxShownValues)
}

// mostAffected returns the customer keys that a summary names, and the number of the others.
func mostAffected(keys valueCounter) (named []Value, more int) {
	named = largest(slices.Collect(maps.Values(keys)), MaxNamedKeys)
	return named, len(keys) - len(named)
}

// largest sorts the values, and returns the n with the most messages.
func largest(all []Value, n int) []Value {
	slices.SortFunc(all, func(a, b Value) int {
		return cmp.Or(cmp.Compare(b.Messages, a.Messages), cmp.Compare(a.Text, b.Text))
	})
	return slices.Clone(all[:min(len(all), n)])
}

// earlier returns the earlier of two times, ignoring a zero time.
func earlier(a, b time.Time) time.Time {
	switch {
	case a.IsZero():
		return b
	case b.IsZero():
		return a
	case b.Before(a):
		return b
	}
	return a
}
