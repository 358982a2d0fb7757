package ops

import (
	"errors"
	"fmt"
	"strings"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/version"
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

const (
	deliveryLimitKey = "delivery-limit"
	// defaultDeliveryLimit applies from RabbitMQ 4.0 on.
	defaultDeliveryLimit = 20
)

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

// isReachable reports whether reads can use up a delivery limit. A negative number means no limit.
func isReachable(limit int64) bool {
	const harmless = 100_000
	return 0 <= limit && limit < harmless
}

// deliveryLimitOf returns the limit of a quorum queue, or nil.
func deliveryLimitOf(s *snapshot.Snapshot, q management.Queue) *deliveryLimit {
	if value, isSet := snapshot.Integer(q.Arguments["x-"+deliveryLimitKey]); isSet && isReachable(value) {
		return &deliveryLimit{
			queue:  q.Name,
			value:  value,
			source: "its argument x-" + deliveryLimitKey,
			remedy: fmt.Sprint("no policy can raise that, so shovel the messages into a queue with a limit of ", declare.NoDeliveryLimit),
		}
	}
	value, isSet := snapshot.Integer(s.Setting(q, deliveryLimitKey))
	switch {
	case isSet && isReachable(value):
		var sources []string
		var policies []snapshot.PolicyValue
		for _, p := range s.PolicyValues(q, deliveryLimitKey) {
			if limit, _ := snapshot.Integer(p.Value); isReachable(limit) {
				sources = append(sources, p.Source)
				policies = append(policies, p)
			}
		}
		return &deliveryLimit{queue: q.Name, value: value, source: strings.Join(sources, " and "), remedy: liftLimit(s, q, policies...)}
	case !isSet && hasDefaultDeliveryLimit(s.Broker.Version):
		current := snapshot.PolicyValue{Policy: s.QueuePolicy(q)}
		return &deliveryLimit{queue: q.Name, value: defaultDeliveryLimit, source: "RabbitMQ's default", remedy: liftLimit(s, q, current)}
	}
	return nil
}

func hasDefaultDeliveryLimit(brokerVersion string) bool {
	return !version.Before(brokerVersion, 4, 0, 0)
}

// liftLimit returns the advice to override the given policies of a queue.
func liftLimit(s *snapshot.Snapshot, q management.Queue, policies ...snapshot.PolicyValue) string {
	if !s.Policies.Known() {
		return fmt.Sprintf("set %s to %d in the queue's policies", deliveryLimitKey, declare.NoDeliveryLimit)
	}
	var commands []string
	for _, p := range policies {
		commands = append(commands, "`"+s.OverrideCommand(q, p.Policy, deliveryLimitKey, declare.NoDeliveryLimit)+"`")
	}
	return "lift it with " + strings.Join(commands, " and ")
}

// showsDeliveryLimit reports whether a queue's arguments give it a limit, unless a policy lifts it.
func showsDeliveryLimit(queue declare.QueueInfo, brokerVersion string) bool {
	if queue.Arguments == nil || queue.Classic {
		return false
	}
	if limit, isSet := table.Integer(queue.Arguments["x-"+deliveryLimitKey]); isSet {
		return isReachable(limit)
	}
	return hasDefaultDeliveryLimit(brokerVersion)
}
