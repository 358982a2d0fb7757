package brokertest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/rabbitladder/ladder/internal/test/testserver"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/internal/version"
)

// LostOrEarly begins the failure text of tests when a message is lost or early. CI fails if it
// finds these words, and does not repeat the test: see internal/test/rerun.
const LostOrEarly = "LOST OR EARLY: "

// vhostTimeout limits the creation and the deletion of a virtual host.
const vhostTimeout = 3 * time.Minute

// Env has a broker and the virtual host that all tests of a package share.
type Env struct {
	Broker *Broker
	VHost  string
	// URL is the AMQP URL of VHost.
	URL string
}

var packageEnv struct {
	sync.Mutex
	env *Env
}

// mainRuns is true while Main runs. Only Main ends the brokers that For and Controlled start.
var mainRuns bool

// afterTests has the functions that Main calls after the tests.
var afterTests struct {
	sync.Mutex
	calls []func() error
}

var errNoMain = errors.New("brokertest: the package's TestMain must call brokertest.Main, which cleans up")

// Main runs the tests of a package and exits. It is all that a TestMain needs to call. After the
// tests, it deletes the package's virtual host, closes the package's brokers, and fails if
// goroutines are left.
func Main(m *testing.M, opts ...goleak.Option) {
	mainRuns = true
	unsetCommandSettings()
	slog.SetDefault(slog.New(slog.DiscardHandler)) // tests that check a log create their own logger
	code := m.Run()
	testserver.ReportSkips(packageName())
	errs := []error{closePackageEnv(), CloseShared(), controlled.close()}
	for _, f := range afterTests.calls {
		errs = append(errs, f())
	}
	errs = append(errs, testserver.Close())
	if err := errors.Join(errs...); err != nil {
		fmt.Fprintln(os.Stderr, "brokertest: cleaning up:", err)
		code = max(code, 1)
	}
	if code == 0 { // after a failure, leaked goroutines are only noise
		if err := goleak.Find(opts...); err != nil {
			fmt.Fprintln(os.Stderr, "brokertest: goroutines left behind:", err)
			code = 1
		}
	}
	os.Exit(code)
}

func packageName() string { return strings.TrimSuffix(filepath.Base(os.Args[0]), ".test") }

// Quick adds a test that needs a broker to `make test` and to a plain `go test`, which skip all
// others that need one. Use it for a main path that takes a few seconds on the shared broker, and
// call it before the test asks for that broker.
func Quick(tb testing.TB) {
	tb.Helper()
	testserver.Quick(tb)
}

// AfterTests makes Main call f after the package's tests, for example to end another shared server.
func AfterTests(tb testing.TB, f func() error) {
	tb.Helper()
	if !mainRuns {
		tb.Fatal(errNoMain)
	}
	afterTests.Lock()
	defer afterTests.Unlock()
	afterTests.calls = append(afterTests.calls, f)
}

// For returns the shared broker and the package's virtual host. The first call in a process can
// start the broker. Without any broker, For skips the test, or fails it if CI is set. The message
// says how to get a broker.
func For(tb testing.TB) *Env {
	tb.Helper()
	broker := sharedFor(tb)
	packageEnv.Lock()
	defer packageEnv.Unlock()
	if packageEnv.env == nil {
		ctx, cancel := context.WithTimeout(tb.Context(), vhostTimeout)
		defer cancel()
		name := uniqueName(packageName())
		if err := broker.CreateVHost(ctx, name); err != nil {
			tb.Fatal(err)
		}
		packageEnv.env = &Env{Broker: broker, VHost: name, URL: broker.URL(name)}
	}
	return packageEnv.env
}

// VHost creates a virtual host for one test on the shared broker, and returns its AMQP URL. It is
// deleted after the test. Without a broker, VHost skips or fails the test like [For].
func VHost(tb testing.TB) string {
	tb.Helper()
	return sharedFor(tb).VHost(tb)
}

// VHost creates a virtual host for one test on this broker, and returns its AMQP URL. It is deleted
// after the test.
func (b *Broker) VHost(tb testing.TB) string {
	tb.Helper()
	name := b.LastingVHost(tb)
	tb.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), vhostTimeout)
		defer cancel()
		if err := b.DeleteVHost(ctx, name); err != nil {
			tb.Error(err)
		}
	})
	return b.URL(name)
}

// LastingVHost creates a virtual host that ends with the broker, and returns its name. Use it on a
// broker from [Private] or [Cluster]: the default virtual host has no stand-in for holding queues.
func (b *Broker) LastingVHost(tb testing.TB) string {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), vhostTimeout)
	defer cancel()
	name := uniqueName(tb.Name())
	if err := b.CreateVHost(ctx, name); err != nil {
		tb.Fatal(err)
	}
	return name
}

func sharedFor(tb testing.TB) *Broker {
	tb.Helper()
	if !mainRuns {
		tb.Fatal(errNoMain)
	}
	testserver.Needed(tb)
	broker, err := Shared(tb.Context())
	if err != nil {
		testserver.GiveUp(tb, err)
	}
	broker.explainFailure(tb)
	return broker
}

// Private starts a broker that only one test uses, and closes it after the test. Without a broker,
// it skips or fails the test like [For].
func Private(tb testing.TB) *Broker {
	tb.Helper()
	return Cluster(tb, 1)[0]
}

// WithRelaxedChecks is like [Private], for a broker with relaxed_checks_on_redeclaration, as on
// Amazon MQ. Its quorum queues accept the declaration of a classic queue. WithRelaxedChecks skips
// the test if the broker's version lacks that setting.
func WithRelaxedChecks(tb testing.TB) *Broker {
	tb.Helper()
	if version.Before(For(tb).Broker.Version(), 3, 11, 16) {
		tb.Skip("before RabbitMQ 3.11.16, there is no relaxed_checks_on_redeclaration")
	}
	broker := Private(tb)
	if err := broker.Eval(testwait.Context(tb), "application:set_env(rabbit, quorum_relaxed_checks_on_redeclaration, true)."); err != nil {
		tb.Fatal(err)
	}
	return broker
}

// WithStampedDeliveries is like [Private], for a broker with the setting
// message_interceptors.outgoing.timestamp.enabled. It skips the test before RabbitMQ 4.2.
func WithStampedDeliveries(tb testing.TB) *Broker {
	tb.Helper()
	if version.Before(For(tb).Broker.Version(), 4, 2, 0) {
		tb.Skip("before RabbitMQ 4.2, there is no interceptor for deliveries")
	}
	broker := Private(tb)
	if err := broker.Eval(testwait.Context(tb), "ok = rabbit_msg_interceptor:add([{rabbit_msg_interceptor_timestamp, #{outgoing => true}}])."); err != nil {
		tb.Fatal(err)
	}
	return broker
}

// Controlled returns a broker for tests that need [Broker.Ctl]. All tests of the package share it,
// because a start takes seconds. Each test must use its own virtual host. A test with effects on
// others, such as an alarm, must not call t.Parallel and must undo its changes. Without a broker,
// Controlled skips or fails the test like [For].
//
// The broker's dead-letter workers retry after two seconds.
func Controlled(tb testing.TB) *Broker {
	tb.Helper()
	if !mainRuns {
		tb.Fatal(errNoMain)
	}
	testserver.Needed(tb)
	broker, err := controlled.get(tb.Context())
	if err != nil {
		testserver.GiveUp(tb, err)
	}
	broker.explainFailure(tb)
	return broker
}

var controlled = lazyBroker{find: func(ctx context.Context) (*Broker, error) {
	broker, err := StartPrivate(ctx)
	if err != nil {
		return nil, err
	}
	if err := broker.Eval(ctx, "application:set_env(rabbit, dead_letter_worker_publisher_confirm_timeout, 2000)."); err != nil {
		return nil, errors.Join(err, broker.Close())
	}
	return broker, nil
}}

// Cluster starts a cluster of n nodes for one test, and closes it after the test. Without a broker,
// it skips or fails the test like [For]. It waits while four other tests have their own brokers.
func Cluster(tb testing.TB, n int) []*Broker {
	tb.Helper()
	return clusterWith(tb, n, commonPreload)
}

func clusterWith(tb testing.TB, n int, preload testserver.Preload) []*Broker {
	tb.Helper()
	testserver.Needed(tb)
	clusters <- struct{}{}
	tb.Cleanup(func() { <-clusters })
	brokers, err := startCluster(tb.Context(), n, preload)
	if err != nil {
		testserver.GiveUp(tb, err)
	}
	tb.Cleanup(func() {
		for _, b := range brokers {
			if err := b.Close(); err != nil {
				tb.Error(err)
			}
		}
	})
	for _, b := range brokers {
		b.explainFailure(tb)
	}
	return brokers
}

// explainFailure adds the end of the broker's log to the output of the first test that fails.
func (b *Broker) explainFailure(tb testing.TB) {
	tb.Helper()
	tb.Cleanup(func() {
		if tb.Failed() {
			b.explained.Do(func() { b.PrintLog(tb.Output()) })
		}
	})
}

// clusters has an element for each running cluster. More of them would starve two cores.
var clusters = make(chan struct{}, 4)

func closePackageEnv() error {
	packageEnv.Lock()
	defer packageEnv.Unlock()
	if packageEnv.env == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), vhostTimeout)
	defer cancel()
	err := packageEnv.env.Broker.DeleteVHost(ctx, packageEnv.env.VHost)
	packageEnv.env = nil
	return err
}

// uniqueName returns a unique name that begins with the hint.
func uniqueName(hint string) string {
	return fmt.Sprintf("%.80s-%s", strings.ReplaceAll(hint, "/", "."), rand.Text()[:8])
}

// Proxied starts a fault proxy in front of the broker of an AMQP URL. It returns the proxy and the
// AMQP URL that leads through it. The proxy is closed after the test.
func Proxied(tb testing.TB, target string) (proxy *FaultProxy, through string) {
	tb.Helper()
	u, err := url.Parse(target)
	if err != nil {
		tb.Fatal("brokertest: the target is not a URL") // the parser's error would show the password
	}
	proxy, err = NewFaultProxy(tb.Context(), u.Host)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if err := proxy.Close(); err != nil {
			tb.Error(err)
		}
	})
	through, err = proxy.URL(target)
	if err != nil {
		tb.Fatal(err)
	}
	return proxy, through
}
