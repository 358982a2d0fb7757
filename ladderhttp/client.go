package ladderhttp

import (
	"cmp"
	"net/http"
	"net/url"
	"sync"
	"time"
)

const (
	defaultTimeout = 30 * time.Second

	// An HTTP/2 connection gets a ping after pingAfterSilence, and is closed if the answer takes
	// longer than pingTimeout. The silence is the longer part, because some servers close a
	// connection that pings often. Pings don't keep an idle connection open.
	pingAfterSilence = 20 * time.Second
	pingTimeout      = 10 * time.Second
)

// defaults is created before a program's main function can replace [http.DefaultTransport].
var defaults = newDefaultClients()

// defaultClients makes the clients that a nil client stands for.
type defaultClients struct {
	original *http.Transport        // the first value of http.DefaultTransport, or nil for another type
	pinging  func() *http.Transport // copies original at the first use, when the program has configured it
}

func newDefaultClients() defaultClients {
	original, _ := http.DefaultTransport.(*http.Transport)
	return defaultClients{
		original: original,
		pinging:  sync.OnceValue(func() *http.Transport { return withPings(original) }),
	}
}

// clientFor looks at [http.DefaultTransport] each time, because mocks replace it for a single test.
func (d defaultClients) clientFor(target *url.URL) *http.Client {
	client := &http.Client{Timeout: defaultTimeout}
	current, isStandard := http.DefaultTransport.(*http.Transport)
	isOriginal := isStandard && current == d.original
	// A copy lacks the schemes that a program has added with RegisterProtocol.
	isHTTP := target != nil && (target.Scheme == "https" || target.Scheme == "http")
	if isOriginal && isHTTP {
		client.Transport = d.pinging()
	}
	return client
}

// withPings returns a copy of a transport that notices a dead HTTP/2 connection. Without pings, Go
// goes on using a connection that a load balancer has forgotten.
func withPings(original *http.Transport) *http.Transport {
	t := original.Clone()
	if t.HTTP2 == nil {
		t.HTTP2 = new(http.HTTP2Config)
	}
	t.HTTP2.SendPingTimeout = cmp.Or(t.HTTP2.SendPingTimeout, pingAfterSilence)
	t.HTTP2.PingTimeout = cmp.Or(t.HTTP2.PingTimeout, pingTimeout)
	return t
}
