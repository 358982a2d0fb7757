package ladderui

import (
	"regexp"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/ops"
)

// replayTargets knows where the messages of a queue can be replayed to. A parked message needs a
// destination that a queue is bound to. A failed message needs a consumer's queue. If the broker's
// report does not list such targets, every target is assumed to exist.
type replayTargets struct {
	source queue
	report *ops.Report
	exists map[string]bool // caches the results of has(), by target name
}

// loadReplayTargets fetches the existing targets from the broker, if the user may replay q's
// messages.
func (h *handler) loadReplayTargets(r *request, q queue) *replayTargets {
	t := &replayTargets{source: q, report: &ops.Report{}, exists: map[string]bool{}}
	if !q.MayChange {
		return t
	}
	getReport := h.queueCounts
	if q.ParkingLadder != nil {
		getReport = h.Operator.Survey // unlike queueCounts, Survey lists the bindings
	}
	if report, err := getReport(r.Context()); err == nil {
		t.report = report
	}
	return t
}

// missingTarget returns the destination or queue that m would be replayed to, and whether that
// target is missing.
func (t *replayTargets) missingTarget(m message) (name string, missing bool) {
	if t.source.ParkingLadder != nil {
		return m.Destination, !t.has(m.Destination)
	}
	// Report a missing target only if the failed queue has its default name. A failed queue with a
	// custom name may get messages from queues that exist but are not in the report.
	name, _ = m.headers[ladder.HeaderFailureQueue].(string)
	return name, ladder.FailedQueue(name) == t.source.Name && !t.has(name)
}

func (t *replayTargets) has(name string) bool {
	exists, asked := t.exists[name]
	switch {
	case asked:
		return exists
	case t.source.ParkingLadder != nil:
		exists = isBound(name, t.report)
	default:
		exists = t.report.Queues == nil || slices.Contains(t.names(), name)
	}
	if len(t.exists) < maxGroups {
		t.exists[name] = exists
	}
	return exists
}

// names returns the existing targets, for the user to choose from.
func (t *replayTargets) names() (names []string) {
	if t.source.ParkingLadder != nil {
		return boundDestinations(t.report)
	}
	for _, q := range t.report.Queues {
		names = append(names, q.Queue)
	}
	return names
}

// suggestDestination reports whether a queue is bound to the destination. If not, it suggests a
// bound destination with a similar name, or "" if there is none. If the report lacks the bindings,
// every destination counts as bound.
func suggestDestination(destination string, report *ops.Report) (suggestion string, bound bool) {
	if isBound(destination, report) {
		return "", true
	}
	return suggest.ClosestName(destination, boundDestinations(report)), false
}

func isBound(destination string, report *ops.Report) bool {
	_, isExchange := entry.ParseExchangeAddress(destination)
	if report.Destinations == nil || isExchange || strings.HasPrefix(destination, entry.HashedRetryPrefix) {
		return true // assume a binding, because the report has no information about this destination
	}
	return slices.ContainsFunc(report.Destinations, func(d ops.Destination) bool {
		switch {
		case destination == entry.RetryPrefix+d.Target:
			return true
		case isPattern(d):
			return matchesTopic(d.Key, strings.Repeat("0.", len(report.Levels))+destination)
		}
		// Ladders in the formats of other libraries bind with keys such as "#.billing", which also
		// match "sales.billing".
		return destination == d.Destination || strings.HasPrefix(d.Key, "#.") && strings.HasSuffix(destination, "."+d.Destination)
	})
}

func isPattern(d ops.Destination) bool {
	return d.Destination == "" || strings.ContainsAny(d.Destination, "*#")
}

// matchesTopic reports whether a binding key matches a routing key, as in a topic exchange.
func matchesTopic(bindingKey, routingKey string) bool {
	var pattern strings.Builder
	for word := range strings.SplitSeq(bindingKey, ".") {
		switch word {
		case "#":
			pattern.WriteString(`(\.[^.]*)*`)
		case "*":
			pattern.WriteString(`\.[^.]*`)
		default:
			pattern.WriteString(regexp.QuoteMeta("." + word))
		}
	}
	matched, err := regexp.MatchString("^"+pattern.String()+"$", "."+routingKey)
	return matched || err != nil
}

// boundDestinations returns the bound destinations, sorted. It omits wildcard patterns and the
// internal destinations for retries.
func boundDestinations(report *ops.Report) (names []string) {
	for _, d := range report.Destinations {
		if !isPattern(d) && !entry.IsRetry(d.Destination) {
			names = append(names, d.Destination)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
