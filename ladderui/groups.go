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
	ID, Why     string
	Messages    int
	First, Last time.Time
	Attempts    int
	// Values are the most frequent of the parts that Why leaves out.
	Values []value
	// Hint says where parked messages can go.
	Hint    string
	AtLeast bool // the queue has messages that were not counted
	// In and Selection are for the group's links and buttons.
	In        queue
	Selection selection

	hosts, words tally
}

// groups has groups by their ID. It keeps no messages.
type groups map[string]*group

// maxGroups limits the memory of a queue in which each message has another reason.
const maxGroups = 10_000

func (all groups) add(m message) {
	id := groupID(m.Why)
	g := all[id]
	if g == nil {
		if len(all) == maxGroups {
			return
		}
		g = &group{ID: id, Why: shorten(m.Why, 300)}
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

// A summary has the largest groups of some messages.
type summary struct {
	Messages int
	Groups   []*group
	Others   int // messages that are in none of them
}

// groupsAtOnce is the number of groups that a table shows without a click.
const groupsAtOnce = 10

// Largest returns the summary with at most n groups.
func (s summary) Largest(n int) summary {
	n = min(n, len(s.Groups))
	for _, left := range s.Groups[n:] {
		s.Others += left.Messages
	}
	s.Groups = s.Groups[:n]
	return s
}

// Head and Tail split the groups into those that a table shows at once, and the rest.
func (s summary) Head() []*group { return s.Largest(groupsAtOnce).Groups }
func (s summary) Tail() []*group { return s.Groups[len(s.Head()):] }

// largest summarizes the selected messages of a queue in at most n groups.
func (all groups) largest(n, messages int, scan ops.Scan, q queue, s selection) summary {
	sorted := slices.SortedFunc(maps.Values(all), func(a, b *group) int {
		return cmp.Or(cmp.Compare(b.Messages, a.Messages), cmp.Compare(a.Why, b.Why), cmp.Compare(a.ID, b.ID))
	})
	result := summary{Messages: messages, Groups: slices.Clone(sorted[:min(n, len(sorted))]), Others: messages}
	for _, g := range result.Groups {
		g.In, g.Selection, g.AtLeast = q, s, scan.Unread > 0 || scan.Shared
		g.Selection.Group = g.ID
		g.Values = frequent(g.hosts, g.words, g.Messages)
		for i := range g.Values {
			if g.AtLeast {
				g.Values[i].Since = time.Time{} // an unread message can be older
			}
		}
		result.Others -= g.Messages
	}
	return result
}

const noReason = "no reason recorded: RabbitMQ moved them here itself"

// split returns the text that a reason shares with its group, and the parts that this lacks.
func split(reason string) (why string, hosts, words []string) {
	general, words := cause.Of(reason)
	why, hosts = cause.WithoutHosts(general)
	return cmp.Or(why, noReason), hosts, words
}

// withoutHosts is split for a cause of the journal.
func withoutHosts(general string) (why string, hosts []string) {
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
		return s.Group == groupID(m.Why)
	}
	return "g"+s.Group == groupID(cmp.Or(earlierWhy(m.Reason), m.Why))
}

// earlierWhy returns the text by which earlier versions grouped a reason: without the words that
// have a digit or an @.
func earlierWhy(reason string) string {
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
