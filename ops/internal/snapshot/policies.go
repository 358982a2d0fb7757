package snapshot

import (
	"cmp"
	"context"
	"maps"
	"math"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/policy"
)

// Policies are the policies of the virtual host. Both lists are nil if they could not be read.
type Policies struct {
	Regular, operator *policy.List
}

// Known reports whether the policies could be read. If not, the snapshot relies on the policy that
// each queue reports, which can be some seconds old.
func (p Policies) Known() bool { return p.Regular != nil }

// PatternCommand returns the shell command that changes only the pattern of one of the policies.
func (s *Snapshot) PatternCommand(p *policy.Policy, pattern string) string {
	changed := p.Policy
	changed.Pattern = pattern
	return s.commandLike(p, changed)
}

// OverrideCommand returns the shell command that sets a key for one queue. Only one policy applies
// to a queue, so the new policy copies and outranks the current one, which can be nil. It is an
// operator policy if the current one is.
func (s *Snapshot) OverrideCommand(q management.Queue, current *policy.Policy, key string, value any) string {
	override := management.Policy{
		Name:       q.Name + "." + key,
		Pattern:    "^" + regexp.QuoteMeta(q.Name) + "$",
		ApplyTo:    "queues",
		Definition: management.Definition{},
	}
	if current != nil {
		override.Priority = current.Priority + 1
		maps.Copy(override.Definition, current.Definition)
	}
	override.Definition[key] = value
	return s.commandLike(current, override)
}

// commandLike returns the shell command that sets p, as the same kind of policy as model.
func (s *Snapshot) commandLike(model *policy.Policy, p management.Policy) string {
	if operator := s.Policies.operator; operator != nil && slices.Contains(operator.All, model) {
		return policy.OperatorCommand(s.VHost, p)
	}
	return policy.Command(s.VHost, p)
}

// ReadPolicies reads the policies and the operator policies.
func ReadPolicies(ctx context.Context, client *broker.Client, s *Snapshot) error {
	var policies, operators []management.Policy
	waitForPolicies := broker.Start(client.Logger, func() (err error) {
		policies, err = client.Management.Policies(ctx, client.VHost)
		return err
	})
	waitForOperators := broker.Start(client.Logger, func() (err error) {
		operators, err = client.Management.OperatorPolicies(ctx, client.VHost)
		return err
	})
	if err := cmp.Or(waitForPolicies(), waitForOperators()); err != nil {
		return err
	}
	s.Policies.Regular = policy.NewList("policy", policies, s.Broker.Version)
	s.Policies.operator = policy.NewList("operator policy", operators, s.Broker.Version)
	for _, p := range slices.Concat(s.Policies.Regular.All, s.Policies.operator.All) {
		if p.Matches == nil && !s.queuesReportPolicies() {
			s.Unchecked = append(s.Unchecked, "where "+p.Title+" applies: only RabbitMQ understands its pattern, and the queues have no statistics")
		}
	}
	return nil
}

// ReadSettings returns a snapshot with the policies and the given queues. It skips missing queues.
func ReadSettings(ctx context.Context, client *broker.Client, queues []string) (*Snapshot, error) {
	s := New()
	if err := s.RunSteps(ctx, client, ReadOverview, Optional("policies", ReadPolicies)); err != nil {
		return nil, err
	}
	return s, client.Concurrently(ReadQueueFuncs(ctx, client, s, new(sync.Mutex), queues))
}

// queuesReportPolicies reports whether the management API shows the policy of each queue. Some
// RabbitMQ versions show a queue's policy only if the queue has statistics.
func (s *Snapshot) queuesReportPolicies() bool {
	for _, q := range s.Queue {
		hasStatistics := q.Messages != nil && !s.Broker.statisticsOff
		if hasStatistics || q.Policy != "" || q.OperatorPolicy != "" {
			return true
		}
	}
	return false
}

// ExchangePolicy returns the policy of an exchange, or nil. Operator policies apply only to queues.
func (s *Snapshot) ExchangePolicy(name string) *policy.Policy {
	return s.Policies.Regular.Of(policy.Target{Name: name, Kind: "exchange", ReportedPolicy: s.Exchange[name].Policy})
}

// QueuePolicy returns the regular policy of a queue, or nil.
func (s *Snapshot) QueuePolicy(q management.Queue) *policy.Policy {
	return s.Policies.Regular.Of(policy.Target{Name: q.Name, Kind: q.Type, ReportedPolicy: q.Policy})
}

// A PolicyValue is the value that a policy gives a key.
type PolicyValue struct {
	Source string // such as "operator policy limits"
	Value  any
	Policy *policy.Policy // nil if the policies could not be read
}

// PolicyValues returns a key's values in a queue's operator policy and regular policy. If both set
// a numeric limit, both values are returned, because the lower one applies. If both set any other
// key, only the operator policy's value is returned.
func (s *Snapshot) PolicyValues(q management.Queue, key string) (values []PolicyValue) {
	if !s.Policies.Known() && q.Effective[key] != nil {
		return []PolicyValue{{Source: reportedPolicies(q), Value: q.Effective[key]}}
	}
	for _, p := range []*policy.Policy{
		s.Policies.operator.Of(policy.Target{Name: q.Name, Kind: q.Type, ReportedPolicy: q.OperatorPolicy}),
		s.QueuePolicy(q),
	} {
		if p == nil || p.Definition[key] == nil {
			continue
		}
		values = append(values, PolicyValue{Source: p.Title, Value: p.Definition[key], Policy: p})
		if _, isLimit := Integer(p.Definition[key]); !isLimit {
			break
		}
	}
	return values
}

// reportedPolicies names the policies that a queue's effective definition comes from.
func reportedPolicies(q management.Queue) string {
	var titles []string
	if q.Policy != "" {
		titles = append(titles, "policy "+q.Policy)
	}
	if q.OperatorPolicy != "" {
		titles = append(titles, "operator policy "+q.OperatorPolicy)
	}
	return cmp.Or(strings.Join(titles, " or "), "policy of queue "+q.Name)
}

// Setting returns a queue's effective value for a policy key, or nil. Of several limits the lowest
// applies, and a negative number means no limit. For other keys the queue's argument wins over a
// policy, except for a quorum queue's overflow and delayed-retry-type.
func (s *Snapshot) Setting(q management.Queue, key string) any {
	value := q.Arguments["x-"+key]
	policyWins := q.Type == string(ladder.Quorum) && (key == "overflow" || key == DelayedRetryType)
	for _, p := range s.PolicyValues(q, key) {
		least, _ := Integer(value)
		limit, isLimit := Integer(p.Value)
		setsLimit := isLimit && limit >= 0
		stricter := setsLimit && (least < 0 || limit < least)
		if value == nil || policyWins || stricter {
			value = p.Value
		}
	}
	return value
}

// TTL returns a queue's effective message TTL, and whether it has one.
func (s *Snapshot) TTL(q management.Queue) (time.Duration, bool) {
	ms, known := Integer(s.Setting(q, "message-ttl"))
	const longest = math.MaxInt64 / int64(time.Millisecond) // a policy can set more
	return time.Duration(min(ms, longest)) * time.Millisecond, known
}

// UnsafeToRead reports whether a queue can drop or delay messages that are read and requeued.
func (s *Snapshot) UnsafeToRead(q management.Queue) bool {
	_, isLimited := s.DeliveryLimit(q)
	return isLimited || s.DelaysRequeues(q)
}

// Integer converts a number from JSON.
func Integer(value any) (int64, bool) {
	number, ok := value.(float64)
	return management.Integer(number), ok
}

// DelayedRetryType is the policy key that makes a quorum queue delay requeued messages.
const DelayedRetryType = "delayed-retry-type"

// DelaysRequeues reports whether a queue delays the redelivery of requeued messages. That includes
// the delayed-retry-type "failed", which delays them after a lost connection but not after a nack.
func (s *Snapshot) DelaysRequeues(q management.Queue) bool {
	kind := s.Setting(q, DelayedRetryType)
	least, _ := Integer(s.Setting(q, "delayed-retry-min"))
	enabled := kind != nil && kind != "disabled"
	return q.Type == string(ladder.Quorum) && enabled && least > 0
}

// RejectsOnOverflow reports whether a queue rejects messages when it has reached a limit.
func (s *Snapshot) RejectsOnOverflow(q management.Queue) bool {
	overflow, _ := s.Setting(q, "overflow").(string)
	return strings.HasPrefix(overflow, "reject-publish")
}

// IsTemporary reports whether the broker deletes a queue by itself.
func (s *Snapshot) IsTemporary(q management.Queue) bool {
	return q.Exclusive || q.AutoDelete || !q.Durable || s.Setting(q, "expires") != nil
}

// CanBeFull reports whether a queue has a limit at which it rejects messages.
func (s *Snapshot) CanBeFull(q management.Queue) bool {
	if !s.RejectsOnOverflow(q) {
		return false
	}
	return s.Setting(q, "max-length") != nil || s.Setting(q, "max-length-bytes") != nil
}
