package snapshot

import (
	"context"
	"time"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// A Broker has the facts about the cluster as a whole.
type Broker struct {
	VHost        string
	Version      string
	Cluster      string
	FeatureFlags map[string]string // state by name; nil if unknown
	Alarms       []management.Alarm
	NodesUp      []string
	NodesDown    []string
	// Started is when the node with the longest uptime started, or zero if unknown.
	Started time.Time
	// LastStarted is when the node with the shortest uptime started, or zero if unknown.
	LastStarted time.Time
	// MessageSurvivedRestart is true if a waiting message was published before Started. This
	// package reads no messages, so the caller sets the field.
	MessageSurvivedRestart bool
	// statisticsOff is true if the broker collects no statistics. In that case, the totals map has
	// the message counts that the queues report directly, by queue name.
	statisticsOff bool
	totals        map[string]management.Queue
}

// Nodes returns the number of nodes, or 0 if it is unknown.
func (b *Broker) Nodes() int { return len(b.NodesUp) + len(b.NodesDown) }

// ReadOverview reads RabbitMQ's version, the cluster's name, and whether statistics are enabled.
func ReadOverview(ctx context.Context, client *broker.Client, s *Snapshot) error {
	overview, err := client.Management.Overview(ctx)
	s.Broker.VHost = client.VHost
	s.Broker.Version = overview.Version
	s.Broker.Cluster = overview.ClusterName
	s.Broker.statisticsOff = overview.StatisticsOff
	if s.Broker.statisticsOff {
		readTotals(ctx, client, s)
	}
	return err
}

func readFeatureFlags(ctx context.Context, client *broker.Client, s *Snapshot) error {
	flags, err := client.Management.FeatureFlags(ctx)
	if err != nil {
		return err
	}
	s.Broker.FeatureFlags = map[string]string{}
	for _, f := range flags {
		s.Broker.FeatureFlags[f.Name] = f.State
	}
	return nil
}

func readAlarms(ctx context.Context, client *broker.Client, s *Snapshot) (err error) {
	s.Broker.Alarms, err = client.Management.Alarms(ctx)
	return err
}

// ReadNodes sets NodesUp, NodesDown, Started and LastStarted in s.Broker.
func ReadNodes(ctx context.Context, client *broker.Client, s *Snapshot) error {
	nodes, err := client.Management.Nodes(ctx)
	if err != nil {
		return err
	}
	for _, n := range nodes {
		if n.Uptime > 0 {
			started := s.At.Add(-time.Duration(n.Uptime) * time.Millisecond)
			if s.Broker.Started.IsZero() || started.Before(s.Broker.Started) {
				s.Broker.Started = started
			}
			if started.After(s.Broker.LastStarted) {
				s.Broker.LastStarted = started
			}
		}
		if n.Running {
			s.Broker.NodesUp = append(s.Broker.NodesUp, n.Name)
		} else {
			s.Broker.NodesDown = append(s.Broker.NodesDown, n.Name)
		}
	}
	return nil
}
