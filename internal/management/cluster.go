package management

import (
	"context"
	"net/url"
)

// Connections returns the names of a user's connections to a virtual host, on all nodes. A name has
// the form "client:port -> broker:port". The list is current, and needs no statistics.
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

// QuorumQueues returns the quorum queues whose names match a regular expression, keyed by name.
// Their Leader, Members and Online are current. Other requests take these fields partly from
// statistics, which stay unchanged for a minute after a queue has stopped.
func (c *Client) QuorumQueues(ctx context.Context, vhost, pattern string) (map[string]Queue, error) {
	all, err := listMatching[Queue](ctx, c, "/api/queues/"+url.PathEscape(vhost), pattern, "disable_stats=true&columns=name,type,leader,members,online")
	queues := map[string]Queue{}
	for _, q := range all {
		if q.Type == "quorum" && len(q.Members) > 0 {
			queues[q.Name] = q
		}
	}
	return queues, err
}
