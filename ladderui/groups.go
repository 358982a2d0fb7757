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
	// Values lists the most frequent hosts or words among those that Label replaces with "…".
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

// maxVisibleGroups is the number of groups that a table shows. The others are collapsed.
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

// summarize returns the n largest groups. messages is the total number of selected messages.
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

// splitCause is like splitReason for an error text from the journal, whose words with digits have
// already been removed.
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
