package snapshot

import (
	"context"
	"slices"
	"sync"

	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/policy"
)

// Policies are the policies of the virtual host. Both lists are nil if they could not be read.
type Policies struct {
	Regular, operator *policy.List
}

// Known reports whether the policies could be read. If not, the snapshot relies on the policy that
// each queue reports, which can be some seconds old.
func (p Policies) Seen() bool { return p.Regular != nil }

// ReadPolicies reads the policies and the operator policies.
func ReadPolicies(ctx context.Context, client *broker.Client, s *Snapshot) error {
	policies, err := client.Management.Policies(ctx, client.VHost)
	if err != nil {
		return err
	}
	operators, err := client.Management.OperatorPolicies(ctx, client.VHost)
	if err != nil {
		return err
	}
	s.Policies.Regular = policy.NewList("policy", policies, s.Broker.Version)
	s.Policies.operator = policy.NewList("operator policy", operators, s.Broker.Version)
	for _, p := range slices.Concat(s.Policies.Regular.All, s.Policies.operator.All) {
		if p.Matches == nil && !s.queuesReportPolicies() {
			s.Unseen = append(s.Unseen, "where "+p.Title+" applies: only RabbitMQ understands its pattern, and the queues have no statistics")
		}
	}
	return nil
}

// ReadSettings returns a snapshot with the policies and the given queues. It skips missing queues.
func ReadSettings(ctx context.Context, client *broker.Client, queues []string) (*Snapshot, error) {
	s := New()
	if err := s.Take(ctx, client, ReadOverview, Optional("policies", ReadPolicies)); err != nil {
		return nil, err
	}
	return s, broker.Concurrently(ReadQueueFuncs(ctx, client, s, new(sync.Mutex), queues))
}

// queuesReportPolicies reports whether the management API shows the policy of each queue. Some
// RabbitMQ versions show it only with statistics.
func (s *Snapshot) queuesReportPolicies() bool {
	for _, q := range s.Queue {
		if q.Messages != nil && !s.Broker.statisticsOff || q.Policy != "" || q.OperatorPolicy != "" {
			return true
		}
	}
	return false
}

// ExchangePolicy returns the policy of an exchange, or nil. Operator policies apply only to queues.
func (s *Snapshot) ExchangePolicy(name string) *policy.Policy {
	return s.Policies.Regular.Of(policy.Target{Name: name, Kind: "exchange", Says: s.Exchange[name].Policy})
}
