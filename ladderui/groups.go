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
	// Values are the most frequent of the parts that Why leaves out.
	Values []valueCount
	// Hint says where parked messages can go.
	Hint         string
	IsLowerBound bool // the queue has messages that were not counted
	// Queue and Selection are for the group's links and buttons.
	Queue     queue
	Selection selection

	hosts, words valueCounter
}

// groupSet has groups by their ID. It keeps no messages.
type groupSet map[string]*group

// maxGroups limits the memory of a queue in which each message has another reason.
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

// A groupSummary has the largest groups of some messages.
type groupSummary struct {
	Messages int
	Groups   []*group
	Others   int // messages that are in none of them
}

// maxVisibleGroups is the number of groups that a table shows without a click.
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

// Head and Tail split the groups into those that a table shows at once, and the rest.
func (s groupSummary) Head() []*group { return s.Largest(maxVisibleGroups).Groups }
func (s groupSummary) Tail() []*group { return s.Groups[len(s.Head()):] }

// summarize summarizes the selected messages of a queue in at most n groups.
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
				g.Values[i].Since = time.Time{} // an unread message can be older
			}
		}
		result.Others -= g.Messages
	}
	return result
}

const noReason = "no reason recorded: RabbitMQ moved them here itself"

// splitReason returns the text that a reason shares with its group, and the parts that this lacks.
func splitReason(reason string) (why string, hosts, words []string) {
	general, words := cause.Of(reason)
	why, hosts = cause.WithoutHosts(general)
	return cmp.Or(why, noReason), hosts, words
}

// splitCause is split for a cause of the journal.
func splitCause(general string) (why string, hosts []string) {
	why, hosts = cause.WithoutHosts(general)
	return cmp.Or(why, "no reason given"), hosts
}

// groupID returns the name of a group in addresses. It begins with a letter that is no hexadecimal
// digit, unlike the names in the links of earlier versions.
func groupID(why string) string { return "g" + strconv.FormatUint(hash(nil, why), 16) }

func (s selection) inGroup(m message) bool {
	switch {
	case s.Group == "":
		return true
	case s.Group[0] == 'g':
		return s.Group == groupID(m.Label)
	}
	return "g"+s.Group == groupID(cmp.Or(legacyLabel(m.Reason), m.Label))
}

// legacyLabel returns the text by which earlier versions grouped a reason: without the words that
// have a digit or an @.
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
