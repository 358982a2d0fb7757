package ladderui

import (
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/overview"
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
	if report, err := h.askBroker(r.Context(), getReport); err == nil {
		t.report = report
	}
	return t
}

// missingTarget returns the destination or queue that m would be replayed to, and whether that
// target is missing. The name is "" if the message does not say where it has failed.
func (t *replayTargets) missingTarget(m message) (name string, missing bool) {
	if t.source.ParkingLadder != nil {
		return m.Destination, !t.has(m.Destination)
	}
	if !strings.HasSuffix(t.source.Name, ladder.FailedQueue("")) && !namesItsQueue(m.failed) {
		return "", true
	}
	// Report a missing target only if the failed queue has its default name. A failed queue with a
	// custom name may get messages from queues that exist but are not in the report.
	name, _ = m.headers[ladder.HeaderFailureQueue].(string)
	return name, ladder.FailedQueue(name) == t.source.Name && !t.has(name)
}

// namesItsQueue reports whether a consumer or RabbitMQ has recorded where a message failed.
func namesItsQueue(d *ladder.Delivery) bool {
	wasRejected := len(d.Deaths) > 0 && slices.Contains([]string{"rejected", "delivery_limit"}, d.Deaths[0].Reason)
	return wasRejected || d.Headers[ladder.HeaderFailureQueue] != nil
}

func (t *replayTargets) has(name string) bool {
	exists, asked := t.exists[name]
	switch {
	case asked:
		return exists
	case t.source.ParkingLadder != nil:
		exists = overview.IsBound(name, t.report)
	default:
		exists = t.report.Queues == nil || slices.Contains(t.names(), name)
	}
	if len(t.exists) < overview.MaxGroups {
		t.exists[name] = exists
	}
	return exists
}

// names returns the existing targets, for the user to choose from.
func (t *replayTargets) names() (names []string) {
	if t.source.ParkingLadder != nil {
		return overview.BoundDestinations(t.report)
	}
	for _, q := range t.report.Queues {
		names = append(names, q.Queue)
	}
	return names
}
