package broker

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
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
	// Connect while the overview is on its way, and stop connecting if the API fails.
	connecting, stop := context.WithCancel(ctx)
	defer stop()
	fetchOverview := sync.OnceValues(func() (overview management.Overview, err error) {
		err = callSafely(c.Logger, func() (err error) {
			overview, err = api.Overview(ctx)
			return err
		})
		if err != nil {
			stop()
		}
		return overview, err
	})
	go fetchOverview() //nolint:errcheck // later calls return the same error

	var user string
	var isShown bool
	var probeErr error
	err := c.WithSession(connecting, func(s *session.Session) error {
		overview, err := fetchOverview()
		if err != nil {
			return err
		}
		ours, theirs := s.Cluster(), overview.ClusterName
		if areDifferentClusters(ours, theirs) {
			return fmt.Errorf("%w: ManagementURL %s belongs to cluster %q, but the AMQP URL to cluster %q", ladder.ErrInvalidConfig, api, theirs, ours)
		}
		user = s.User
		if isShown = showsAddress(ctx, api, s); !isShown {
			isShown, probeErr = c.probeWholeCluster(ctx, api, s)
		}
		return nil
	})
	if _, apiErr := fetchOverview(); apiErr != nil || err != nil {
		return cmp.Or(apiErr, err)
	}
	// Connections are only the fallback, because they are weaker evidence: other clients connect
	// too, and an overloaded broker lists connections late.
	if _, refused := AsRefusal(probeErr); refused && user != "" && !c.mayUseToken() {
		isShown, probeErr = c.tracksOurConnections(ctx, api, user)
	}
	isOtherBroker := probeErr == nil && !isShown
	if isOtherBroker && ctx.Err() == nil {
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

var errNodeDown = errors.New("a node is down")

// probeWholeCluster declares a queue on s, and reports whether the API shows that queue. After an
// error, such as a missing permission, nothing is proven.
func (c *Client) probeWholeCluster(ctx context.Context, api *management.Client, s *session.Session) (shown bool, err error) {
	nodes, _ := api.Nodes(ctx)
	if slices.ContainsFunc(nodes, func(n management.Node) bool { return !n.Running }) {
		return false, errNodeDown // our AMQP node may be partitioned from the API's node
	}
	ctx, cancel := context.WithTimeout(ctx, 2*propagationDelay)
	defer cancel()
	probe, err := c.declareProbeQueue(ctx, s)
	if err != nil {
		return false, err
	}
	return c.awaitQueue(ctx, api, probe, propagationDelay)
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
// Only isolating, cleaning and the removal of a ladder or its parking policy need that proof. Other
// operations run unless [Client.RequireSameCluster] finds proof of the opposite.
func (c *Client) RequireSameBroker(ctx context.Context) error {
	var shown bool
	err := c.withProbeQueue(ctx, func(probe string) (err error) {
		shown, err = c.awaitQueue(ctx, c.Management, probe, 5*propagationDelay)
		return err
	})
	if shown || err != nil {
		return err
	}
	return fmt.Errorf("%w: ManagementURL %s belongs to another broker: it does not show a queue that was declared through AMQP", ladder.ErrInvalidConfig, c.Management)
}

// awaitQueue reports whether the API shows a queue in time.
func (c *Client) awaitQueue(ctx context.Context, api *management.Client, queue string, within time.Duration) (shown bool, err error) {
	for range within / SettleDelay {
		if _, err := api.Queue(ctx, c.VHost, queue); !errors.Is(err, management.ErrNotFound) {
			return err == nil, err
		}
		if err := await.Sleep(ctx, SettleDelay); err != nil {
			return false, err
		}
	}
	return false, nil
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
	return c.WithSession(ctx, func(s *session.Session) error {
		probe, err := c.declareProbeQueue(ctx, s)
		if err != nil {
			return err
		}
		return f(probe)
	})
}

// declareProbeQueue declares a queue with a random name, which exists until s is closed.
func (c *Client) declareProbeQueue(ctx context.Context, s *session.Session) (name string, err error) {
	name = c.Ladder.String() + ".probe-" + strings.ToLower(rand.Text())
	err = s.Pipeline(ctx, func(ch *amqp.Channel, _ bool) error {
		_, err := ch.QueueDeclare(name, false, true, true, false, amqp.Table{"x-queue-type": string(ladder.Classic)})
		return ExplainClassic(err)
	})
	if err != nil {
		return "", WrapError(ctx, "declare queue "+name, err)
	}
	return name, nil
}
