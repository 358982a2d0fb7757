package brokertest

import (
	"context"
	"maps"
	"os"
	"sync"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/version"
)

// AlwaysHolding reports whether LADDER_HOLDING asks all integration tests to use holding queues.
func AlwaysHolding() bool { return os.Getenv("LADDER_HOLDING") == "on" }

// A holdingSite says whether a virtual host offers holding queues to the ladders that ask for them.
// Only a Connection from Steered follows it.
type holdingSite struct {
	broker   *Broker
	native   bool // the broker holds messages itself
	on       bool
	standIns map[string]func() // stops the stand-in of each ladder
}

// holdingSites has the virtual hosts from CreateVHost by their names.
var holdingSites = struct {
	sync.Mutex
	all map[string]*holdingSite
}{all: map[string]*holdingSite{}}

// Holds reports whether the broker holds messages itself, as RabbitMQ 4.4 and later do.
func (b *Broker) Holds() bool { return version.SupportsDeliveryTime(b.version) }

// Steered makes a new Connection follow [UseHolding], [UseLevels] and LADDER_HOLDING, and returns
// it. Any other Connection goes by the broker's version, as a user's does.
func Steered(c *ladder.Connection) *ladder.Connection {
	inside.Of(new(ladder.Ladder)).SetMayHold(c, brokerHolds)
	return c
}

// UseHolding offers holding queues to new steered connections to the virtual host of a URL. On a
// broker that cannot hold messages, a stand-in does. A ladder still needs a MaxHoldingDelay.
func UseHolding(tb testing.TB, url string) {
	tb.Helper()
	withSite(tb, url, func(s *holdingSite) { s.on = true })
}

// StartStandIn is like [UseHolding], but starts a ladder's stand-in at once, if the broker needs
// one. A program in another process can then hold messages.
func StartStandIn(tb testing.TB, l *ladder.Ladder, url string) {
	tb.Helper()
	UseHolding(tb, url)
	brokerHolds("", vhostOf(tb, url), l.String())
}

// UseLevels makes new steered connections to the virtual host of a URL use the levels, on any
// broker.
func UseLevels(tb testing.TB, url string) {
	tb.Helper()
	withSite(tb, url, func(s *holdingSite) { s.on = false })
}

// UsesHolding reports whether a ladder asks for holding queues, and the virtual host of a URL is
// from CreateVHost and offers them.
func UsesHolding(tb testing.TB, l *ladder.Ladder, url string) bool {
	tb.Helper()
	vhost := vhostOf(tb, url)
	holdingSites.Lock()
	defer holdingSites.Unlock()
	s := holdingSites.all[vhost]
	return s != nil && s.on && l.Config().MaxHoldingDelay > 0 && len(l.HoldingQueues()) > 0
}

func vhostOf(tb testing.TB, url string) string {
	tb.Helper()
	uri, err := amqp.ParseURI(url)
	if err != nil {
		tb.Fatal("brokertest: not an AMQP URL") // the parser's error would show the password
	}
	return uri.Vhost
}

func withSite(tb testing.TB, url string, f func(*holdingSite)) {
	tb.Helper()
	vhost := vhostOf(tb, url)
	holdingSites.Lock()
	defer holdingSites.Unlock()
	s := holdingSites.all[vhost]
	if s == nil {
		tb.Fatalf("brokertest: virtual host %s is not from CreateVHost", vhost)
	}
	f(s)
}

func (b *Broker) addSite(vhost string) {
	holdingSites.Lock()
	defer holdingSites.Unlock()
	if holdingSites.all[vhost] == nil {
		holdingSites.all[vhost] = &holdingSite{
			broker: b, native: b.Holds(), on: AlwaysHolding() || b.Holds(), standIns: map[string]func(){},
		}
	}
}

func removeSite(vhost string) {
	holdingSites.Lock()
	s := holdingSites.all[vhost]
	delete(holdingSites.all, vhost)
	holdingSites.Unlock()
	if s != nil {
		for _, stop := range s.standIns {
			stop()
		}
	}
}

// removeSites removes the sites of a broker that is about to end.
func (b *Broker) removeSites() {
	holdingSites.Lock()
	all := maps.Clone(holdingSites.all)
	holdingSites.Unlock()
	for vhost, s := range all {
		if s.broker == b {
			removeSite(vhost)
		}
	}
}

// clusterURLs returns the URLs of a virtual host on all nodes, beginning with this one.
func (b *Broker) clusterURLs(vhost string) []string {
	urls := []string{b.URL(vhost)}
	for _, node := range b.cluster {
		if node != b {
			urls = append(urls, node.URL(vhost))
		}
	}
	return urls
}

// brokerHolds decides for a steered Connection. It starts the ladder's stand-in if one is needed.
func brokerHolds(brokerVersion, vhost, name string) bool {
	holdingSites.Lock()
	defer holdingSites.Unlock()
	s := holdingSites.all[vhost]
	if s == nil {
		return version.SupportsDeliveryTime(brokerVersion)
	}
	if s.on && !s.native && s.standIns[name] == nil {
		ctx, cancel := context.WithCancel(context.Background())
		var running sync.WaitGroup
		running.Go(func() { standIn(ctx, s.broker.clusterURLs(vhost), name) })
		s.standIns[name] = func() {
			cancel()
			running.Wait()
		}
	}
	return s.on
}
