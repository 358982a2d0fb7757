// Package brokertest finds or starts a real RabbitMQ for tests.
//
// It uses the first of these that is available: the broker at LADDER_AMQP_URL, a Docker container,
// or an installed rabbitmq-server as a child process.
//
// A test package calls [Main] in its TestMain. Tests that need a broker call [For] or [VHost],
// which start it at the first call. Tests that stop, kill or disconnect a broker start their own
// with [Private] or [Cluster]. Tests that only need rabbitmqctl share one with [Controlled].
//
// These environment variables configure it:
//
//	LADDER_AMQP_URL        a running broker, with an administrator as its user
//	LADDER_MANAGEMENT_URL  its management API; defaults to port 15672 of the same host with the same user
//	LADDER_HOLDING         if on, the integration tests use holding queues
//	LADDER_TESTS           if all, tests get a broker even if they are not [Quick] or named with -run
//	CI                     if true, tests without a broker fail instead of being skipped
//
// [testserver.Create] and internal/test/servers list those for starting one.
package brokertest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/test/testserver"
)

// ErrNoBroker means that no broker is configured and that none can be started on this machine. Its
// text says how to get one.
var ErrNoBroker = errors.New("no RabbitMQ broker for the tests: set LADDER_AMQP_URL (and LADDER_MANAGEMENT_URL), " +
	"or start Docker and run `docker pull rabbitmq:4.4-management`, or install rabbitmq-server (scripts/ensure-broker does)")

// errNotReady means that a broker was started but did not become ready in time.
var errNotReady = errors.New("not ready in time")

// errGiven is the error of control methods for a broker that this package did not start.
var errGiven = errors.New("brokertest: the broker of LADDER_AMQP_URL cannot be controlled; use StartPrivate")

const (
	// startTimeout limits the start of a broker. It is enough for a loaded machine with two cores.
	startTimeout = 3 * time.Minute
	// givenTimeout limits the wait for the broker of LADDER_AMQP_URL, which may still be starting.
	givenTimeout = 30 * time.Second
	// pollInterval is the time between two checks of a broker.
	pollInterval = 100 * time.Millisecond
	// dialTimeout limits one attempt to connect to a broker, including the handshake.
	dialTimeout = 3 * time.Second
	// logTimeout limits the time to read a node's log.
	logTimeout = 10 * time.Second
)

// Broker is one RabbitMQ node.
type Broker struct {
	amqp       *url.URL
	management *url.URL
	prometheus *url.URL // nil for the broker of LADDER_AMQP_URL
	version    string
	source     string
	server     *testserver.Server // nil for the broker of LADDER_AMQP_URL
	cluster    []*Broker          // the nodes that were started together, with this one
	guarded    bool               // guardWorkers has run on it
	explained  sync.Once          // prints the log after a failure
}

// AMQPURL returns the URL of the broker's default virtual host. Its user is an administrator.
func (b *Broker) AMQPURL() string { return b.amqp.String() }

// ManagementURL returns the base URL of the broker's management HTTP API, with the same user.
func (b *Broker) ManagementURL() string { return b.management.String() }

// PrometheusURL returns the base URL of the plugin rabbitmq_prometheus, or "" for the broker of
// LADDER_AMQP_URL.
func (b *Broker) PrometheusURL() string {
	if b.prometheus == nil {
		return ""
	}
	return b.prometheus.String()
}

// Version returns the broker's version, such as "4.3.6".
func (b *Broker) Version() string { return b.version }

// Source says where the broker comes from: "environment", "docker IMAGE" or "local PATH".
func (b *Broker) Source() string { return b.source }

// Settings returns [testserver.Server.Settings], or nil for the broker of LADDER_AMQP_URL.
func (b *Broker) Settings() map[string]string {
	if b.server == nil {
		return nil
	}
	return b.server.Settings
}

// URL returns the AMQP URL of a virtual host.
func (b *Broker) URL(vhost string) string { return b.userURL(b.amqp.User, vhost) }

// UserURL returns the AMQP URL of a virtual host for another user, such as one from
// [Broker.AddUser].
func (b *Broker) UserURL(user, password, vhost string) string {
	return b.userURL(url.UserPassword(user, password), vhost)
}

func (b *Broker) userURL(user *url.Userinfo, vhost string) string {
	u := *b.amqp
	u.User = user
	u.Path = "/" + vhost
	u.RawPath = "/" + url.PathEscape(vhost)
	return u.String()
}

// String describes the broker in one line, without credentials.
func (b *Broker) String() string {
	return fmt.Sprintf("RabbitMQ %s (%s) at %s", b.version, b.source, b.amqp.Host)
}

// CanControl reports whether the broker can be stopped, killed and paused. It can if this package
// has started it.
func (b *Broker) CanControl() bool { return b.server != nil }

// Close ends a broker that this package has started, and removes its data. It does nothing to the
// broker of LADDER_AMQP_URL.
func (b *Broker) Close() error {
	b.removeSites()
	if b.server == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	_, err := b.server.Do(ctx, "remove")
	return err
}

// waitReady waits until the broker accepts AMQP connections and answers management requests. It
// also sets the version.
func (b *Broker) waitReady(ctx context.Context) error {
	limit := startTimeout
	if b.server == nil {
		limit = givenTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for attempt := 1; ; attempt++ {
		err := b.probe(ctx)
		if err == nil {
			return nil
		}
		if b.server != nil && attempt%10 == 0 {
			if _, dead := b.server.Do(ctx, "ended"); dead != nil && ctx.Err() == nil {
				return b.withLog(ctx, fmt.Errorf("brokertest: the broker ended before it was ready: %w", dead))
			}
		}
		select {
		case <-ctx.Done():
			err = fmt.Errorf("brokertest: %s at %s is %w: %w, last: %w", b.source, b.amqp.Host, errNotReady, context.Cause(ctx), err)
			return b.withLog(context.WithoutCancel(ctx), err)
		case <-time.After(pollInterval):
		}
	}
}

// withLog adds the end of the broker's log to an error.
func (b *Broker) withLog(ctx context.Context, why error) error {
	if b.server == nil {
		return why
	}
	ctx, cancel := context.WithTimeout(ctx, logTimeout)
	defer cancel()
	log, err := b.server.Do(ctx, "log")
	if err != nil {
		return fmt.Errorf("%w, and its log cannot be read: %w", why, err)
	}
	return fmt.Errorf("%w, its log ends with:\n%s", why, log)
}

// probe connects once over AMQP and asks the management API once.
func (b *Broker) probe(ctx context.Context) error {
	conn, err := amqp.DialConfig(b.AMQPURL(), amqp.Config{
		Dial: func(network, addr string) (net.Conn, error) {
			conn, err := (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			// The client removes the deadline after the handshake.
			return conn, conn.SetDeadline(time.Now().Add(dialTimeout))
		},
	})
	if err != nil {
		return fmt.Errorf("connecting to %s: %w", b.amqp.Host, err)
	}
	defer conn.CloseDeadline(time.Now().Add(dialTimeout)) //nolint:errcheck // only the handshake counts
	b.version, _ = conn.Properties["version"].(string)
	return b.manage(ctx, http.MethodGet, "/api/overview", nil, nil)
}

// A lazyBroker finds or starts a broker at the first call of get.
type lazyBroker struct {
	find func(ctx context.Context) (*Broker, error)

	mu     sync.Mutex
	broker *Broker
	err    error
}

func (l *lazyBroker) get(ctx context.Context) (*Broker, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.broker != nil {
		return l.broker, nil
	}
	if l.err != nil {
		return nil, l.err
	}
	broker, err := l.find(ctx)
	if err != nil {
		if ctx.Err() == nil { // another attempt would fail, too, and can take long
			l.err = err
		}
		return nil, err
	}
	l.broker = broker
	fmt.Fprintln(os.Stderr, "brokertest:", broker)
	return broker, nil
}

func (l *lazyBroker) close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.broker == nil {
		return nil
	}
	l.broker.reportOrphans(os.Stderr)
	err := l.broker.Close()
	l.broker = nil
	return err
}

var shared = lazyBroker{find: find}

// Shared returns the broker that this process shares. It is the broker of LADDER_AMQP_URL, or one
// that the first call starts like [StartPrivate]. A started broker runs until [Main] ends or
// CloseShared is called.
func Shared(ctx context.Context) (*Broker, error) { return shared.get(ctx) }

// CloseShared closes the broker of [Shared], if there is one.
func CloseShared() error { return shared.close() }

func find(ctx context.Context) (*Broker, error) {
	given := os.Getenv("LADDER_AMQP_URL")
	if given == "" {
		return startShared(ctx)
	}
	b, err := givenBroker(given, os.Getenv("LADDER_MANAGEMENT_URL"))
	if err != nil {
		return nil, err
	}
	if err := b.waitReady(ctx); err != nil {
		return nil, err
	}
	return b, nil
}

func givenBroker(amqpURL, managementURL string) (*Broker, error) {
	u, err := url.Parse(amqpURL)
	if err != nil {
		return nil, errors.New("brokertest: LADDER_AMQP_URL is not a URL") // the parser's error would show the password
	}
	if u.User == nil {
		u.User = url.UserPassword("guest", "guest")
	}
	b := &Broker{amqp: u, source: "environment"}
	if managementURL == "" {
		b.management = &url.URL{Scheme: "http", User: u.User, Host: net.JoinHostPort(u.Hostname(), "15672")}
		return b, nil
	}
	b.management, err = url.Parse(managementURL)
	if err != nil {
		return nil, errors.New("brokertest: LADDER_MANAGEMENT_URL is not a URL")
	}
	if b.management.User == nil {
		b.management.User = u.User
	}
	return b, nil
}

// StartPrivate starts a broker for the caller alone, even if LADDER_AMQP_URL is set. LADDER_BROKER
// says how. The caller must close it.
func StartPrivate(ctx context.Context) (*Broker, error) {
	brokers, err := StartCluster(ctx, 1)
	if err != nil {
		return nil, err
	}
	return brokers[0], nil
}

// StartCluster starts a cluster of n nodes, as [StartPrivate] starts one. Each node can be killed,
// started, paused and disconnected separately. The caller must close each of them.
func StartCluster(ctx context.Context, n int) ([]*Broker, error) {
	return startCluster(ctx, n, commonPreload)
}

func startCluster(ctx context.Context, n int, preload testserver.Preload) ([]*Broker, error) {
	return startTwice(ctx, n, func(ctx context.Context, n int) ([]*Broker, error) { return startNodes(ctx, n, preload) })
}

// portTaken matches the errors of Docker and Erlang if another process has taken a port.
var portTaken = regexp.MustCompile(`port is already allocated|address already in use|eaddrinuse`)

// startTwice starts brokers a second time if they do not become ready, or if a port was taken. One
// in a few thousand RabbitMQ nodes hangs while it boots.
func startTwice(ctx context.Context, n int, start func(context.Context, int) ([]*Broker, error)) ([]*Broker, error) {
	brokers, err := start(ctx, n)
	if err == nil || ctx.Err() != nil || !errors.Is(err, errNotReady) && !portTaken.MatchString(err.Error()) {
		return brokers, err
	}
	fmt.Fprintln(os.Stderr, "brokertest: starting again:", err)
	return start(ctx, n)
}
