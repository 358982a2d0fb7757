package ops

import (
	"errors"
	"fmt"
	"strings"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/ops/internal/policy"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// This file finds a quorum queue's delivery limit, and says how to lift it.

// ErrDeliveryLimit means that a queue was not read, because it is a quorum queue with a delivery
// limit below 100,000. RabbitMQ deletes a message that is put back past that limit. Before 4.3,
// each read counts. From 4.3 on, only a lost connection counts, but a dead letter arrives with its
// old count, so that one read can delete it. The error has the policy that lifts the limit.
//
// All operations on failed, parked and stopped messages refuse such a queue, unless it is empty.
// Only the management API shows the limit; see Config.AllowUnseenPolicies.
//
// An operation on the levels runs anyway. If it has to put messages back before RabbitMQ 4.3, it
// adds this error to Result.Errors, because a message leaves its level early past the limit.
var ErrDeliveryLimit = errors.New("ladder: the queue can delete messages that are read and put back")

const deliveryLimitArgument = "x-" + snapshot.DeliveryLimitKey

// A deliveryLimit is a limit that requeued messages can reach.
type deliveryLimit struct {
	queue  string
	value  int64
	source string // such as "operator policy limits"
	remedy string
}

func (l *deliveryLimit) err() error {
	return fmt.Errorf("%w: %s has a delivery limit of %d from %s: %s", ErrDeliveryLimit, l.queue, l.value, l.source, l.remedy)
}

// deliveryLimitOf returns the limit of a queue, or nil if reads cannot reach it.
func deliveryLimitOf(s *snapshot.Snapshot, q management.Queue) *deliveryLimit {
	value, isReachable := s.DeliveryLimit(q)
	if !isReachable {
		return nil
	}
	limit := &deliveryLimit{queue: q.Name, value: value}
	if argument, isSet := snapshot.Integer(q.Arguments[deliveryLimitArgument]); isSet && snapshot.ReadsCanReach(argument) {
		limit.value = argument
		limit.source = "its argument " + deliveryLimitArgument
		limit.remedy = fmt.Sprint("no policy can raise that, so shovel the messages into a queue with a limit of ", declare.NoDeliveryLimit)
		return limit
	}
	var sources []string
	var policies []*policy.Policy
	for _, p := range s.PolicyValues(q, snapshot.DeliveryLimitKey) {
		if value, _ := snapshot.Integer(p.Value); snapshot.ReadsCanReach(value) {
			sources = append(sources, p.Source)
			policies = append(policies, p.Policy)
		}
	}
	if len(policies) == 0 {
		sources = []string{"RabbitMQ's default"}
		policies = []*policy.Policy{s.QueuePolicy(q)}
	}
	limit.source = strings.Join(sources, " and ")
	limit.remedy = liftLimit(s, q, policies)
	return limit
}

// liftLimit returns the advice to override the given policies of a queue. Nil stands for no policy.
func liftLimit(s *snapshot.Snapshot, q management.Queue, policies []*policy.Policy) string {
	if !s.Policies.Known() {
		return fmt.Sprintf("set %s to %d in the queue's policies", snapshot.DeliveryLimitKey, declare.NoDeliveryLimit)
	}
	var commands []string
	for _, p := range policies {
		commands = append(commands, "`"+s.OverrideCommand(q, p, snapshot.DeliveryLimitKey, declare.NoDeliveryLimit)+"`")
	}
	return "lift it with " + strings.Join(commands, " and ")
}

// showsDeliveryLimit reports whether a queue's arguments give it a limit, unless a policy lifts it.
func showsDeliveryLimit(queue declare.QueueInfo, brokerVersion string) bool {
	if queue.Arguments == nil || queue.Classic {
		return false
	}
	if limit, isSet := table.Integer(queue.Arguments[deliveryLimitArgument]); isSet {
		return snapshot.ReadsCanReach(limit)
	}
	return snapshot.HasDefaultDeliveryLimit(brokerVersion)
}
