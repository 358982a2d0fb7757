package ladderui

import (
	"html/template"
	"strconv"
	"time"

	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/ops"
)

// A group is a row of a table of failed or parked messages.
type group struct {
	overview.Group
	// Hint tells the user whether a queue is bound to the destination of parked messages.
	Hint         string
	IsLowerBound bool // the queue has messages that were not counted
	// Queue and Selection are used to build the group's links and buttons.
	Queue     queue
	Selection selection
}

func (g *group) ShownValues() []overview.Value { return overview.ValuesNotIn(g.Label, g.Values) }

// ValueLink returns the URL of the group's messages with this host or word.
func (g *group) ValueLink(v overview.Value) template.URL {
	return g.Selection.Link("messages", "search", v.Text)
}

// KeyLink returns the URL of the group's messages with this customer key.
func (g *group) KeyLink(k overview.Value) template.URL {
	return g.Selection.Link("messages", "for-key", strconv.Quote(k.Text))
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

// newGroupSummary adds links to sorted groups. The messages argument is the total of selected
// messages.
func newGroupSummary(sorted []overview.Group, messages int, scan ops.Scan, q queue, s selection) groupSummary {
	result := groupSummary{Messages: messages, Others: messages}
	for _, counted := range sorted {
		s.Group = counted.ID
		g := &group{Group: counted, Queue: q, Selection: s, IsLowerBound: scan.Unread > 0 || scan.Shared}
		for i := range g.Values {
			if g.IsLowerBound {
				g.Values[i].Since = time.Time{} // unknown, because a message that was not scanned may be older
			}
		}
		result.Groups = append(result.Groups, g)
		result.Others -= g.Messages
	}
	return result
}

func (s selection) inGroup(m message) bool {
	return s.Group == "" || s.Group == overview.GroupID(m.Label)
}
