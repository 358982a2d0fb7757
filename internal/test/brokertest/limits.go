package brokertest

import (
	"context"
	"net/http"
	"net/url"
)

// A Policy is a policy of RabbitMQ, or an operator policy.
type Policy struct {
	// Pattern is a regular expression for names of objects.
	Pattern string
	// ApplyTo is "queues", "exchanges" or "all".
	ApplyTo    string
	Operator   bool
	Priority   int
	Definition map[string]any
}

// SetPolicy sets a policy in a virtual host.
func (b *Broker) SetPolicy(ctx context.Context, vhost, name string, p Policy) error {
	return b.manage(ctx, http.MethodPut, policyPath(vhost, name, p.Operator),
		map[string]any{"pattern": p.Pattern, "apply-to": p.ApplyTo, "priority": p.Priority, "definition": p.Definition}, nil)
}

// DeletePolicy deletes a policy.
func (b *Broker) DeletePolicy(ctx context.Context, vhost, name string, operator bool) error {
	return b.manage(ctx, http.MethodDelete, policyPath(vhost, name, operator), nil, nil)
}

func policyPath(vhost, name string, operator bool) string {
	kind := "policies"
	if operator {
		kind = "operator-policies"
	}
	return "/api/" + kind + "/" + url.PathEscape(vhost) + "/" + url.PathEscape(name)
}

// LimitConnections limits the number of connections to a virtual host.
func (b *Broker) LimitConnections(ctx context.Context, vhost string, most int) error {
	return b.manage(ctx, http.MethodPut, "/api/vhost-limits/"+url.PathEscape(vhost)+"/max-connections", map[string]int{"value": most}, nil)
}

// LimitQueues limits the number of queues in a virtual host.
func (b *Broker) LimitQueues(ctx context.Context, vhost string, most int) error {
	return b.manage(ctx, http.MethodPut, "/api/vhost-limits/"+url.PathEscape(vhost)+"/max-queues", map[string]int{"value": most}, nil)
}

// LimitChannels limits the number of channels that a user can have open.
func (b *Broker) LimitChannels(ctx context.Context, user string, most int) error {
	return b.manage(ctx, http.MethodPut, "/api/user-limits/"+url.PathEscape(user)+"/max-channels", map[string]int{"value": most}, nil)
}
