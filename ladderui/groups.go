package ladderui

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/ops"
)

// A group counts the messages that failed for the same reason, or are parked with the same
// destination.
type group struct {
	ID, Why     string
	Messages    int
	First, Last time.Time
	Attempts    int
	AtLeast     bool // the queue has messages that were not counted
	// In and Selection are for the group's links and buttons.
	In        queue
	Selection selection
}

// groups has groups by their ID. It keeps no messages.
type groups map[string]*group

// maxGroups limits the memory of a queue in which each message has another reason.
const maxGroups = 10_000

func (all groups) add(m message) {
	id := groupID(m)
	g := all[id]
	if g == nil {
		if len(all) == maxGroups {
			return
		}
		g = &group{ID: id, Why: shorten(m.Why, 300), First: m.First}
		all[id] = g
	}
	g.Messages++
	g.Attempts = max(g.Attempts, m.Attempts)
	if m.First.Before(g.First) {
		g.First = m.First
	}
	if m.Last.After(g.Last) {
		g.Last = m.Last
	}
}

// A summary has the largest groups of some messages.
type summary struct {
	Messages int
	Groups   []*group
	Others   int // messages that are in none of them
}

// largest summarizes the selected messages of a queue in at most n groups.
func (all groups) largest(n, messages int, scan ops.Scan, q queue, s selection) summary {
	sorted := slices.SortedFunc(maps.Values(all), func(a, b *group) int {
		return cmp.Or(cmp.Compare(b.Messages, a.Messages), cmp.Compare(a.Why, b.Why))
	})
	result := summary{Messages: messages, Groups: slices.Clone(sorted[:min(n, len(sorted))]), Others: messages}
	for _, g := range result.Groups {
		g.In, g.Selection, g.AtLeast = q, s, scan.Unread > 0 || scan.Shared
		g.Selection.Group = g.ID
		result.Others -= g.Messages
	}
	return result
}
