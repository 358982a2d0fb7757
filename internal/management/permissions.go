package management

import (
	"context"
	"net/url"
)

const needsAdministrator = "a user with the tag administrator"

// A Permission has a user's patterns for the names of a virtual host's objects.
type Permission struct {
	User      string `json:"user"`
	Configure string `json:"configure"`
	Write     string `json:"write"`
	Read      string `json:"read"`
}

// Permissions lists the permissions in a virtual host, for the users in RabbitMQ's own database.
func (c *Client) Permissions(ctx context.Context, vhost string) ([]Permission, error) {
	return get[[]Permission](ctx, c, "/api/vhosts/"+url.PathEscape(vhost)+"/permissions", needsAdministrator)
}

// A TopicPermission has a user's patterns for the routing keys of one exchange.
type TopicPermission struct {
	User     string `json:"user"`
	Exchange string `json:"exchange"`
	Write    string `json:"write"`
	Read     string `json:"read"`
}

// TopicPermissions is like [Client.Permissions], for topic permissions.
func (c *Client) TopicPermissions(ctx context.Context, vhost string) ([]TopicPermission, error) {
	return get[[]TopicPermission](ctx, c, "/api/vhosts/"+url.PathEscape(vhost)+"/topic-permissions", needsAdministrator)
}
