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

// Seen tells whether the policies could be read. Otherwise the queues tell which policy applies,
// some seconds late.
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

// ReadSettings returns a snapshot with the policies and with those of the queues that exist.
func ReadSettings(ctx context.Context, client *broker.Client, queues []string) (*Snapshot, error) {
	s := New()
	if err := s.Take(ctx, client, ReadOverview, Optional("policies", ReadPolicies)); err != nil {
		return nil, err
	}
	return s, broker.Concurrently(ReadQueueFuncs(ctx, client, s, new(sync.Mutex), queues))
}

// queuesReportPolicies tells whether queues report their policies. Some versions need statistics for that.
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
