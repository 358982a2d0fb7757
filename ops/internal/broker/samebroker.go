package broker

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
)

// propagationDelay is how long a new connection or queue may take to appear in the management API.
const propagationDelay = 2 * time.Second

// RequireSameCluster returns an error if the management API and the AMQP URLs provably belong to
// different clusters. It looks for our AMQP connection in the API. If the connection is not listed,
// RequireSameCluster declares a temporary queue and looks for that queue.
func (c *Client) RequireSameCluster(ctx context.Context, api *management.Client) error {
	overview, err := api.Overview(ctx)
	if err != nil {
		return err
	}
	var user string
	var shown bool
	if err := c.WithSession(ctx, func(s *session.Session) error {
		ours, theirs := s.Cluster(), overview.ClusterName
		if areDifferentClusters(ours, theirs) {
			return fmt.Errorf("%w: ManagementURL %s belongs to cluster %q, but the AMQP URL to cluster %q", ladder.ErrInvalidConfig, api, theirs, ours)
		}
		user = s.User
		shown = showsAddress(ctx, api, s)
		return nil
	}); err != nil || shown {
		return err
	}
	if c.isOtherBroker(ctx, api, user) && ctx.Err() == nil {
		return fmt.Errorf("%w: ManagementURL %s belongs to another broker than the AMQP URL", ladder.ErrInvalidConfig, api)
	}
	return context.Cause(ctx)
}

// areDifferentClusters reports whether two cluster names prove that the clusters differ. Default
// names, such as rabbit@host, prove nothing, because each node of a cluster reports its own.
func areDifferentClusters(a, b string) bool {
	if a == b || a == "" || b == "" {
		return false
	}
	bothDefault := strings.Contains(a, "@") && strings.Contains(b, "@")
	return !bothDefault
}

// showsAddress reports whether the API lists a connection from the session's address and port. Such
// a connection is better evidence than the cluster's name, which two clusters can share.
func showsAddress(ctx context.Context, api *management.Client, s *session.Session) bool {
	names, _ := api.Connections(ctx, s.VHost(), s.User)
	return slices.ContainsFunc(names, func(name string) bool { return strings.HasPrefix(name, s.LocalAddr()+" ") })
}

// isOtherBroker reports whether the API fails to show a queue that we declare by AMQP. If the user
// lacks permission to declare queues, the test uses new connections instead.
func (c *Client) isOtherBroker(ctx context.Context, api *management.Client, user string) bool {
	nodes, _ := api.Nodes(ctx)
	if slices.ContainsFunc(nodes, func(n management.Node) bool { return !n.Running }) {
		return false // our AMQP node may be partitioned from the API's node
	}
	limited, cancel := context.WithTimeout(ctx, 2*propagationDelay)
	defer cancel()
	shown, err := c.showsProbeQueue(limited, api, propagationDelay)
	// Connections are only the fallback, because they are weaker evidence: other clients connect
	// too, and an overloaded broker lists connections late.
	if _, refused := AsRefusal(err); refused && user != "" && !c.mayUseToken() {
		shown, err = c.tracksOurConnections(ctx, api, user)
	}
	return err == nil && !shown
}

// mayUseToken reports whether the password can be a JSON web token. The broker then takes the
// user's name from the token.
func (c *Client) mayUseToken() bool {
	hasToken := func(url string) bool { return strings.Contains(url, ":eyJ") }
	return c.Session.SASL != nil || slices.ContainsFunc(c.Session.URLs, hasToken)
}

// tracksOurConnections reports whether the API shows our connections opening and closing. A load
// balancer hides our address, so we recognize a connection only by its timing. Another client could
// match by chance, so two connections in a row must match.
func (c *Client) tracksOurConnections(ctx context.Context, api *management.Client, user string) (tracks bool, err error) {
	for lag := propagationDelay / 400; lag <= propagationDelay && !tracks && err == nil; lag *= 20 {
		if tracks, err = c.tracksOneConnection(ctx, api, user, lag); tracks {
			tracks, err = c.tracksOneConnection(ctx, api, user, lag)
		}
	}
	return tracks, err
}

// tracksOneConnection opens and closes a connection. It reports whether some connection appeared in
// the API's list and disappeared again at the same times.
func (c *Client) tracksOneConnection(ctx context.Context, api *management.Client, user string, lag time.Duration) (bool, error) {
	listAfter := func(lag time.Duration) ([]string, error) {
		if err := await.Sleep(ctx, lag); err != nil {
			return nil, err
		}
		return api.Connections(ctx, c.VHost, user)
	}
	before, err := listAfter(0)
	if err != nil {
		return false, err
	}
	var opened []string
	if err := c.WithSession(ctx, func(*session.Session) error {
		open, err := listAfter(lag)
		opened = MissingFrom(before, open)
		return err
	}); err != nil || len(opened) == 0 {
		return false, err
	}
	after, err := listAfter(lag)
	return err == nil && len(MissingFrom(after, opened)) > 0, err
}

// RequireSameBroker succeeds only if the management API provably belongs to the AMQP URL's broker.
func (c *Client) RequireSameBroker(ctx context.Context) error {
	if shown, err := c.showsProbeQueue(ctx, c.Management, 5*propagationDelay); shown || err != nil {
		return err
	}
	return fmt.Errorf("%w: ManagementURL %s belongs to another broker: it does not show a queue that was declared through AMQP", ladder.ErrInvalidConfig, c.Management)
}

// showsProbeQueue declares a queue by AMQP, and reports whether the API shows that queue in time.
func (c *Client) showsProbeQueue(ctx context.Context, api *management.Client, within time.Duration) (shown bool, err error) {
	err = c.withProbeQueue(ctx, func(probe string) error {
		for range within / SettleDelay {
			if _, err := api.Queue(ctx, c.VHost, probe); !errors.Is(err, management.ErrNotFound) {
				shown = err == nil
				return err
			}
			if err := await.Sleep(ctx, SettleDelay); err != nil {
				return err
			}
		}
		return nil
	})
	return shown, err
}

// SharesVHost reports whether two clients use the same virtual host of the same broker. A broker
// can have many URLs, so c declares a queue and the other client looks for that queue.
func (c *Client) SharesVHost(ctx context.Context, other *Client) (same bool, err error) {
	err = c.withProbeQueue(ctx, func(probe string) error {
		return other.WithSession(ctx, func(s *session.Session) error {
			err := s.Do(ctx, func(ch *amqp.Channel) error {
				_, err := ch.QueueDeclarePassive(probe, false, true, true, false, nil)
				return err
			})
			refused, ok := AsRefusal(err)
			switch {
			case !ok:
				return WrapError(ctx, "look for queue "+probe, err)
			case refused.Code == amqp.AccessRefused:
				// The other user lacks permission for our queue, so just compare the vhost names.
				same = other.VHost == c.VHost
			default:
				same = refused.Code == amqp.ResourceLocked
			}
			return nil
		})
	})
	return same, err
}

// withProbeQueue calls f with the name of a queue that exists until f returns.
func (c *Client) withProbeQueue(ctx context.Context, f func(probe string) error) error {
	probe := c.Ladder.String() + ".probe-" + strings.ToLower(rand.Text())
	return c.WithSession(ctx, func(s *session.Session) error {
		if err := s.Do(ctx, func(ch *amqp.Channel) error {
			_, err := ch.QueueDeclare(probe, false, true, true, false, amqp.Table{"x-queue-type": string(ladder.Classic)})
			return err
		}); err != nil {
			return WrapError(ctx, "declare queue "+probe, err)
		}
		return f(probe)
	})
}
