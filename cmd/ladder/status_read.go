package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/ops"
)

// A statusReader reads the status, with --watch repeatedly. It takes messages from queues at most
// once a minute, because a replay skips the messages that another reader has.
type statusReader struct {
	inspector

	// These are the results of the last call that took messages.
	groups *messageGroups
	report *ops.Report
}

func (r *statusReader) read(ctx context.Context) (*status, error) {
	if r.groups != nil && time.Since(r.groups.readAt) < time.Minute {
		found, err := r.inspect(ctx, r.operator.Survey)
		if err != nil {
			return nil, err
		}
		for _, f := range r.report.Findings {
			if f.Code == ops.BrokerRestarted || f.Code == ops.BacklogAtRisk { // Survey can't find these
				found.Findings = append(found.Findings, f)
			}
		}
		found.Notes = append(found.Notes, notesWithCode(r.report, ops.BrokerRestarted)...)
		return newStatus(r.operator.Ladder(), found, r.groups, r.onlyQueue), nil
	}
	found, err := r.inspect(ctx, r.operator.Inspect)
	if err == nil && r.groups == nil {
		err = r.checkQueue(ctx, found.Report)
	}
	if err != nil {
		return nil, err
	}
	queues := nonEmptyFailedQueues(found.Report, r.onlyQueue)
	if r.onlyQueue == "" {
		queues = append(parkingQueueOf(found.Report), queues...)
	}
	o, closeConnections := inside.Of(r.operator).ReusingConnections(ctx, r.operator)
	defer closeConnections()
	r.groups = readGroups(ctx, o, found.Report, queues, r.flags.shortTimeout())
	r.report = found.Report
	return newStatus(r.operator.Ladder(), found, r.groups, r.onlyQueue), nil
}

// checkQueue refuses a mistyped queue, which would seem to have no problems.
func (r *statusReader) checkQueue(ctx context.Context, report *ops.Report) error {
	if r.onlyQueue == "" {
		return nil
	}
	var known []string
	for _, q := range report.Queues {
		known = append(known, q.Queue)
	}
	isKnown := slices.Contains(known, r.onlyQueue) || slices.Contains(report.Exchanges, r.onlyQueue)
	if isKnown || hasFinding(report.Findings, ops.LadderMissing) {
		return nil
	}
	if report.Queues != nil {
		suggestion := suggestNames(consumerQueueOf(r.onlyQueue), "Bound queues", known)
		return fmt.Errorf("%w: no queue %q is bound in %s.%s", errUsage, r.onlyQueue, report.Ladder, suggestion)
	}
	if text := r.flags.describeIfMissing(ctx, r.operator, r.onlyQueue, nil); text != "" {
		return fmt.Errorf("%w: %s The status of an exchange needs --management-url", errUsage, text)
	}
	return nil
}
