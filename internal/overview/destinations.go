package overview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/pattern"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/ops"
)

// BindingHint says whether a queue is now bound to the destination that labels a group of parked
// messages. It returns "" if the report has no bindings.
func BindingHint(label string, report *ops.Report) string {
	switch {
	case report.Destinations == nil:
		return ""
	case strings.HasPrefix(label, exchangeLabel):
		return "It was missing, or not connected to the ladder."
	case IsBound(label, report):
		return "A queue is bound to it now."
	}
	if hint := QueueHint(label, report); hint != "" {
		return hint
	}
	if name := suggest.ClosestName(label, BoundDestinations(report)); name != "" {
		return "No queue is bound to it. Did you mean " + name + "?"
	}
	return "No queue is bound to it."
}

// QueueHint explains an unbound destination that is the name of a queue, by listing the
// destinations of that queue. It returns "" if the report has no such queue.
func QueueHint(name string, report *ops.Report) string {
	isQueue := slices.ContainsFunc(report.Queues, func(q ops.ConsumerQueue) bool { return q.Queue == name })
	var destinations []string
	for _, d := range report.Destinations {
		if d.ToExchange || d.Target != name {
			continue
		}
		isQueue = true
		if !entry.IsRetry(d.Destination) {
			destinations = append(destinations, cmp.Or(d.Destination, d.Key))
		}
	}
	if !isQueue || name == "" {
		return ""
	}
	if len(destinations) == 0 {
		return "That is a queue, which is bound to no destination. Add the name to the Destinations of its consumer."
	}
	slices.Sort(destinations)
	destinations = slices.Compact(destinations)
	const maxListed = 5
	list := strings.Join(destinations[:min(len(destinations), maxListed)], ", ")
	if len(destinations) > maxListed {
		list += fmt.Sprintf(" and %d more", len(destinations)-maxListed)
	}
	return "That is a queue, not a destination. It is bound to " + list + "."
}

// IsBound reports whether a message for the destination would reach a queue.
func IsBound(destination string, report *ops.Report) bool {
	_, isExchange := entry.ParseExchangeAddress(destination)
	if report.Destinations == nil || isExchange || strings.HasPrefix(destination, entry.HashedRetryPrefix) {
		return true // assume a binding, because the report has no information about this destination
	}
	return slices.ContainsFunc(report.Destinations, func(d ops.Destination) bool {
		switch {
		case !d.ToExchange && destination == entry.RetryPrefix+d.Target:
			return true
		case isPattern(d):
			return pattern.Matches(d.Key, strings.Repeat("0.", len(report.Levels))+destination)
		case destination == d.Destination:
			return true
		}
		// Ladders in the formats of other libraries bind with keys such as "#.billing", which also
		// match "sales.billing".
		return strings.HasPrefix(d.Key, "#.") && strings.HasSuffix(destination, "."+d.Destination)
	})
}

func isPattern(d ops.Destination) bool {
	return d.Destination == "" || strings.ContainsAny(d.Destination, "*#")
}

// BoundDestinations returns the bound destinations, sorted. It omits wildcard patterns and the
// internal destinations for retries.
func BoundDestinations(report *ops.Report) (names []string) {
	for _, d := range report.Destinations {
		if !isPattern(d) && !entry.IsRetry(d.Destination) {
			names = append(names, d.Destination)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
