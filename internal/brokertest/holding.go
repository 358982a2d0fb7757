package brokertest

import (
	"context"
	"os"
	"sync"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/seam"
)

// A holdingSite says whether the ladders of a virtual host use holding queues. Only publishers in
// this process follow it.
type holdingSite struct {
	url      string // of an administrator
	native   bool   // the broker holds messages itself
	on       bool
	standIns map[string]func() // stops the stand-in of each ladder
}

// holdingSites has the virtual hosts from CreateVHost by their names.
var holdingSites = struct {
	sync.Mutex
	all map[string]*holdingSite
}{all: map[string]*holdingSite{}}

// Holds reports whether the broker holds messages itself, as RabbitMQ 4.4 and later do.
func (b *Broker) Holds() bool { return seam.VersionHolds(b.version) }

// UseHolding makes new connections to the virtual host of a URL use holding queues. On a broker that
// cannot hold messages, a stand-in does.
func UseHolding(tb testing.TB, url string) {
	tb.Helper()
	withSite(tb, url, func(s *holdingSite) { s.on = true })
}

// UseLevels makes new connections to the virtual host of a URL use the levels, on any broker.
func UseLevels(tb testing.TB, url string) {
	tb.Helper()
	withSite(tb, url, func(s *holdingSite) { s.on = false })
}

// UsesHolding reports whether the virtual host of a URL uses holding queues.
func UsesHolding(tb testing.TB, url string) (on bool) {
	tb.Helper()
	withSite(tb, url, func(s *holdingSite) { on = s.on })
	return on
}

func withSite(tb testing.TB, url string, f func(*holdingSite)) {
	tb.Helper()
	uri, err := amqp.ParseURI(url)
	if err != nil {
		tb.Fatal("brokertest: not an AMQP URL") // the parser's error would show the password
	}
	holdingSites.Lock()
	defer holdingSites.Unlock()
	s := holdingSites.all[uri.Vhost]
	if s == nil {
		tb.Fatalf("brokertest: virtual host %s is not from CreateVHost", uri.Vhost)
	}
	f(s)
}

func (b *Broker) addSite(vhost string) {
	wish := os.Getenv("LADDER_HOLDING")
	holdingSites.Lock()
	defer holdingSites.Unlock()
	if holdingSites.all[vhost] == nil {
		holdingSites.all[vhost] = &holdingSite{
			url: b.URL(vhost), native: b.Holds(), on: wish == "on" || wish != "off" && b.Holds(), standIns: map[string]func(){},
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

// brokerHolds replaces seam.BrokerHolds. It starts the ladder's stand-in if one is needed.
func brokerHolds(version, vhost, ladder string) bool {
	holdingSites.Lock()
	defer holdingSites.Unlock()
	s := holdingSites.all[vhost]
	if s == nil {
		return seam.VersionHolds(version)
	}
	if s.on && !s.native && s.standIns[ladder] == nil {
		ctx, cancel := context.WithCancel(context.Background())
		var running sync.WaitGroup
		running.Go(func() { standIn(ctx, s.url, ladder) })
		s.standIns[ladder] = func() {
			cancel()
			running.Wait()
		}
	}
	return s.on
}
