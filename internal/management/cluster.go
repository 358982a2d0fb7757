package management

import (
	"context"
	"errors"
	"net/http"
	"net/url"
)

// An Overview describes the cluster.
type Overview struct {
	Version     string `json:"rabbitmq_version"`
	ClusterName string `json:"cluster_name"`
	// StatisticsOff is true if the broker collects no statistics.
	StatisticsOff bool `json:"disable_stats"`
}

const overviewPath = "/api/overview"

// Overview returns the overview of the cluster.
func (c *Client) Overview(ctx context.Context) (Overview, error) {
	type withTotals struct {
		Overview
		Totals objectTotals `json:"object_totals"`
	}
	answer, err := get[withTotals](ctx, c, overviewPath, needsManagement)
	if err == nil {
		c.size.hasFewObjects.Store(answer.Totals.areFew())
	}
	return answer.Overview, err
}

// A FeatureFlag is a feature flag of the cluster.
type FeatureFlag struct {
	Name string `json:"name"`
	// State is "enabled", "disabled" or "unavailable".
	State string `json:"state"`
}

// FeatureFlags lists the feature flags that the broker knows.
func (c *Client) FeatureFlags(ctx context.Context) ([]FeatureFlag, error) {
	return get[[]FeatureFlag](ctx, c, "/api/feature-flags", needsAdmin)
}

// A Node is a node of the cluster.
type Node struct {
	Name    string `json:"name"`
	Running bool   `json:"running"`
	// Uptime is in milliseconds.
	Uptime int64 `json:"uptime"`
}

// Nodes lists the nodes of the cluster.
func (c *Client) Nodes(ctx context.Context) ([]Node, error) {
	return get[[]Node](ctx, c, "/api/nodes?columns=name,running,uptime", needsMonitoring)
}

// Connections returns the names of a user's connections to a virtual host, on all nodes. A name has
// the form "client:port -> broker:port". The list is up to date, even if statistics are off.
func (c *Client) Connections(ctx context.Context, vhost, user string) (names []string, err error) {
	type connection struct {
		Name  string `json:"name"`
		VHost string `json:"vhost"`
	}
	all, err := get[[]connection](ctx, c, "/api/connections/username/"+url.PathEscape(user)+"?columns=name,vhost", needsMonitoring)
	for _, found := range all {
		if found.VHost == vhost {
			names = append(names, found.Name)
		}
	}
	return names, err
}

// QueueLimit returns a virtual host's limit of queues, and whether it has one.
func (c *Client) QueueLimit(ctx context.Context, vhost string) (limit int, isLimited bool, err error) {
	type limits struct {
		Value map[string]int `json:"value"`
	}
	all, err := get[[]limits](ctx, c, "/api/vhost-limits/"+url.PathEscape(vhost), needsManagement)
	if err != nil || len(all) == 0 {
		return 0, false, err
	}
	limit, isSet := all[0].Value["max-queues"]
	return limit, isSet && limit >= 0, nil
}

// An Alarm says that a node is low on a resource, such as "memory" or "disk space".
type Alarm struct {
	Node     string `json:"node"`
	Resource string `json:"resource"`
}

// Alarms lists the alarms of the cluster. The list is up to date, even if statistics are off.
func (c *Client) Alarms(ctx context.Context) ([]Alarm, error) {
	err := c.do(ctx, http.MethodGet, "/api/health/checks/alarms", needsManagement, nil, nil)
	failed, ok := errors.AsType[*StatusError](err)
	if !ok {
		return nil, err
	}
	var answer struct {
		Alarms []Alarm `json:"alarms"`
	}
	if unmarshal(failed.body, &answer) == nil && len(answer.Alarms) > 0 {
		return answer.Alarms, nil
	}
	return nil, err
}

// LacksDeadLetterWorkers reports whether a node's dead-letter workers and their supervisor have
// exited, which shows as a memory use of 0. The request is expensive, because the node inspects all
// its processes.
func (c *Client) LacksDeadLetterWorkers(ctx context.Context, node string) (bool, error) {
	type use struct {
		Memory any `json:"memory"` // an object, or a string if the node does not answer
	}
	answer, err := get[use](ctx, c, "/api/nodes/"+url.PathEscape(node)+"/memory", needsMonitoring)
	bytes, _ := answer.Memory.(map[string]any)
	return bytes["quorum_queue_dlx_procs"] == 0.0, err
}
