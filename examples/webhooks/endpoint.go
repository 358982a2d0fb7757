package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"strings"
	"time"
	"unicode"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ladderhttp"
)

// customerHeader has the name of an event's customer.
const customerHeader = "customer"

// customerOf returns an event's key. Keys are logged, so a URL with a secret must not be the key.
func customerOf(d *ladder.Delivery) string {
	return fmt.Sprint(d.Headers[customerHeader]) // text or number
}

// A sender posts each event to its customer's endpoint.
type sender struct {
	// lookup returns a customer's URL, or "" if there is no such customer. It is called at each
	// attempt, so a corrected URL also applies to the events that are waiting or have failed.
	lookup func(ctx context.Context, customer string) (string, error)
	client *http.Client
}

// newTransport returns a transport that notices a dead HTTP/2 connection. The default one would go
// on using that connection, so the customer would be held back although its endpoint works.
func newTransport() *http.Transport {
	return &http.Transport{
		DialContext:         (&net.Dialer{Timeout: requestTimeout}).DialContext, // leaves time for a second address
		ForceAttemptHTTP2:   true,
		HTTP2:               &http.HTTP2Config{SendPingTimeout: 10 * time.Second},
		MaxIdleConnsPerHost: 10, // the consumer's Concurrency, so that each handler reuses one
		IdleConnTimeout:     time.Minute,
		TLSHandshakeTimeout: 10 * time.Second,
		Proxy:               http.ProxyFromEnvironment,
	}
}

func newClient(transport http.RoundTripper) *http.Client {
	return &http.Client{Transport: transport, Timeout: requestTimeout}
}

// send is the handler. It gives up after a 410, with which an endpoint asks for no more events. It
// retries even a 401 or a 404, because a customer's bad deployment causes those too.
func (s sender) send(ctx context.Context, d *ladder.Delivery) error {
	request, err := s.requestFor(ctx, d)
	if err != nil {
		return err
	}
	response, err := ladderhttp.Do(s.client, request)
	var answer *ladderhttp.StatusError
	if errors.As(err, &answer) && answer.StatusCode == http.StatusGone {
		return ladder.Permanent(err)
	}
	if err != nil {
		return err
	}
	_, _ = io.CopyN(io.Discard, response.Body, 64<<10) // lets the client reuse the connection
	_ = response.Body.Close()
	log.Printf("%q accepted %s at attempt %d", customerOf(d), d.MessageId, d.Attempt)
	return nil
}

// requestFor returns the request for an event. An event can arrive twice, for example after a
// timeout, and the endpoint recognizes that by the idempotency key.
//
// URLs often contain a secret, and a handler's error is logged and stored in the message. The
// errors therefore don't have the URL.
func (s sender) requestFor(ctx context.Context, d *ladder.Delivery) (*http.Request, error) {
	if d.MessageId == "" || strings.ContainsFunc(d.MessageId, unicode.IsControl) {
		return nil, ladder.Permanent(errors.New("the MessageId is not usable as an idempotency key"))
	}
	customer := customerOf(d)
	endpoint, err := s.lookup(ctx, customer)
	if err != nil {
		return nil, fmt.Errorf("look up %q: %w", customer, err)
	}
	if endpoint == "" {
		return nil, ladder.Permanent(fmt.Errorf("%q is not a customer", customer))
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, endpoint, bytes.NewReader(d.Body))
	if err != nil {
		return nil, fmt.Errorf("%q has a malformed URL", customer) // err quotes the URL
	}
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("Idempotency-Key", d.MessageId)
	return request, nil
}
