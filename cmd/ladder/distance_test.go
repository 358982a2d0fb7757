package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// A cost is what a command has asked of a broker.
type cost struct {
	roundTrips int // one after another, by AMQP and HTTP together
	requests   int // to the management API
	channels   int // of AMQP, of which each connection has at least one
}

// measure runs a command line across a distance that is just long enough for calls to overlap.
func (s findFixture) measure(managementURL, line string) (ran, cost) {
	s.Helper()
	api, err := url.Parse(managementURL)
	require.NoError(s, err)
	transport := new(http.Transport)
	defer transport.CloseIdleConnections()
	var requests atomic.Int64
	server := httptest.NewServer(&httputil.ReverseProxy{Transport: transport, Rewrite: func(r *httputil.ProxyRequest) {
		requests.Add(1)
		r.SetURL(&url.URL{Scheme: api.Scheme, Host: api.Host})
	}})
	defer server.Close()
	proxy, through := brokertest.Proxied(s.T, s.address)
	proxy.Traffic() // begins to count

	distance := brokertest.NewDistance(20 * time.Millisecond)
	defer distance.Close()
	farURL, err := distance.URL(s.Context(), through)
	require.NoError(s, err)
	farAPI, err := distance.URL(s.Context(), "http://"+api.User.String()+"@"+server.Listener.Addr().String())
	require.NoError(s, err)
	r := command(s.T, slices.Concat(s.withURL(farURL).flags, []string{"--management-url", farAPI}, strings.Fields(line))...)
	return r, cost{roundTrips: distance.RoundTrips(), requests: int(requests.Load()), channels: proxy.Traffic().Channels}
}

// The broker is private, because the commands list bindings only on a small broker.
func TestFaultRoundTripsHardlyGrowWithTheQueues(t *testing.T) {
	t.Parallel()
	broker := brokertest.Private(t)
	address := broker.VHost(t)
	flags := []string{"--levels", "4", "--url", address, "--management-url", broker.ManagementURL(), patient}
	s := findFixture{journalFixture{t, flags, address, succeeding(t, flags)}, channel(t, address)}
	require.NoError(t, s.ch.Confirm(false))
	declare := func(first, last int) {
		line := "declare --journal"
		for i := first; i <= last; i++ {
			line += fmt.Sprintf(" --consumer queue-%d=job-%[1]d", i)
		}
		s.do(line)
	}
	commands := map[string]string{"status": "24 failed", "verify": "queue-6.failed", "find ada@": "4 failed in queue-6"}

	declare(1, 30)
	for i := 1; i <= 6; i++ {
		s.fail(fmt.Sprintf("queue-%d.failed", i), "no such mailbox", 4, amqp.Publishing{Body: []byte("ada@example.com")})
	}
	// New queues lack statistics, and a busy broker can answer late. Both cost more calls, so each
	// command is repeated until it has stayed within its limit once.
	awaitCost := func(line string, most cost) (last cost) {
		var r ran
		require.True(t, testwait.Poll(limit, func() bool {
			r, last = s.measure(broker.ManagementURL(), line)
			isComplete := strings.Contains(r.out, commands[line]) && !strings.Contains(r.out, "Not searched whole")
			return isComplete && last.roundTrips <= most.roundTrips && last.requests <= most.requests && last.channels <= most.channels
		}), "%s costs %+v, but may cost %+v: %v", line, &last, most, &r)
		t.Logf("%s: %+v", line, last)
		return last
	}
	forHolding := 0 // the requests for the holding queues and their bindings
	if broker.Holds() {
		forHolding = 20
	}
	few := map[string]cost{
		"status":    awaitCost("status", cost{roundTrips: 130, requests: 100 + forHolding, channels: 25}),
		"verify":    awaitCost("verify", cost{roundTrips: 70, requests: 50 + forHolding, channels: 6}),
		"find ada@": awaitCost("find ada@", cost{roundTrips: 110, requests: 60 + forHolding, channels: 16}),
	}

	// While a longer listing is under way, the journal's round trips can add to the chain. Asking for
	// each queue would add 80 or more.
	declare(31, 120)
	for line, before := range few {
		awaitCost(line, cost{roundTrips: before.roundTrips + 20, requests: before.requests + 6, channels: before.channels + 2})
	}
}
