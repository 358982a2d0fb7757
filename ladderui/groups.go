package ladderui

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/text/cause"
	"github.com/rabbitladder/ladder/ops"
)

// A group counts the messages that failed for the same reason, or are parked with the same
// destination.
type group struct {
	ID, Label   string
	Messages    int
	First, Last time.Time
	Attempts    int
	// Values lists the most frequent of the hosts or words that Label replaces with "…".
	Values []valueCount
	// Hint tells the user whether a queue is bound to the destination of parked messages.
	Hint         string
	IsLowerBound bool // the queue has messages that were not counted
	// Queue and Selection are used to build the group's links and buttons.
	Queue     queue
	Selection selection

	hosts, words valueCounter
}

// A groupSet maps group IDs to groups. It holds only counts, not the messages.
type groupSet map[string]*group

// maxGroups limits memory use if every message of a queue has a different reason.
const maxGroups = 10_000

func (all groupSet) add(m message) {
	id := groupID(m.Label)
	g := all[id]
	if g == nil {
		if len(all) == maxGroups {
			return
		}
		g = &group{ID: id, Label: shorten(m.Label, 300)}
		all[id] = g
	}
	g.Messages++
	g.Attempts, g.First = max(g.Attempts, m.Attempts), earlier(g.First, m.First)
	if m.Last.After(g.Last) {
		g.Last = m.Last
	}
	g.hosts.add(m.hosts, 1, m.First)
	g.words.add(m.words, 1, time.Time{})
}

// A groupSummary holds the largest groups of a set of messages.
type groupSummary struct {
	Messages int
	Groups   []*group
	Others   int // number of messages that are not in Groups
}

// A table shows the first maxVisibleGroups groups, and collapses the others.
const maxVisibleGroups = 10

// Largest returns the summary with at most n groups.
func (s groupSummary) Largest(n int) groupSummary {
	n = min(n, len(s.Groups))
	for _, left := range s.Groups[n:] {
		s.Others += left.Messages
	}
	s.Groups = s.Groups[:n]
	return s
}

// Head returns the groups that are always visible, and Tail the collapsed ones.
func (s groupSummary) Head() []*group { return s.Largest(maxVisibleGroups).Groups }
func (s groupSummary) Tail() []*group { return s.Groups[len(s.Head()):] }

// summarize returns the n largest groups. The messages argument is the total of selected messages.
func (all groupSet) summarize(n, messages int, scan ops.Scan, q queue, s selection) groupSummary {
	sorted := slices.SortedFunc(maps.Values(all), func(a, b *group) int {
		return cmp.Or(cmp.Compare(b.Messages, a.Messages), cmp.Compare(a.Label, b.Label), cmp.Compare(a.ID, b.ID))
	})
	result := groupSummary{Messages: messages, Groups: slices.Clone(sorted[:min(n, len(sorted))]), Others: messages}
	for _, g := range result.Groups {
		g.Queue, g.Selection, g.IsLowerBound = q, s, scan.Unread > 0 || scan.Shared
		g.Selection.Group = g.ID
		g.Values = mostFrequent(g.hosts, g.words, g.Messages)
		for i := range g.Values {
			if g.IsLowerBound {
				g.Values[i].Since = time.Time{} // unknown, because a message that was not scanned may be older
			}
		}
		result.Others -= g.Messages
	}
	return result
}

const noReason = "no reason recorded: RabbitMQ moved them here itself"

// splitReason removes the variable parts from a failure's reason: the hosts of URLs, and words with
// digits. It returns the remaining text, which labels the group, and the removed parts.
func splitReason(reason string) (label string, hosts, words []string) {
	general, words := cause.Of(reason)
	label, hosts = cause.WithoutHosts(general)
	return cmp.Or(label, noReason), hosts, words
}

// splitCause is like splitReason, but takes the Cause of an [ops.Note]: an error text from which
// the words with digits have already been removed.
func splitCause(general string) (label string, hosts []string) {
	label, hosts = cause.WithoutHosts(general)
	return cmp.Or(label, "no reason given"), hosts
}

// groupID returns a group's ID for URLs. The prefix "g" distinguishes it from the purely
// hexadecimal IDs of earlier versions, whose links must keep working.
func groupID(label string) string { return "g" + strconv.FormatUint(hash(nil, label), 16) }

func (s selection) inGroup(m message) bool {
	switch {
	case s.Group == "":
		return true
	case s.Group[0] == 'g':
		return s.Group == groupID(m.Label)
	}
	return "g"+s.Group == groupID(cmp.Or(legacyLabel(m.Reason), m.Label))
}

// legacyLabel returns the label by which earlier versions grouped a reason. It replaces each word
// that contains a digit or an @ with "…".
func legacyLabel(reason string) string {
	var b strings.Builder
	for reason != "" {
		end := strings.IndexAny(reason, " \t\r\n\"'(),;=")
		if end < 0 {
			end = len(reason)
		}
		if word := reason[:max(end, 1)]; strings.ContainsAny(word, "0123456789@") {
			b.WriteString("…")
		} else {
			b.WriteString(word)
		}
		reason = reason[max(end, 1):]
	}
	return b.String()
}

// A valueCount counts the messages whose error text contains a certain value. A value is a variable
// part of the text, such as a host name.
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
	// maxValues limits the memory of a valueCounter. The factor is 2 because the overview merges
	// two counters: one for failed messages and one for retries.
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
