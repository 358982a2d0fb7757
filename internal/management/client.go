// Package management is a client of RabbitMQ's management HTTP API. It has only the endpoints that
// this module needs.
//
// The API needs the plugin rabbitmq_management and a user with the tag "management". If a request
// needs another tag, the error names that tag. Statistics such as queue depths are some seconds
// old, and are nil if the broker collects no statistics.
package management

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/redact"
)

// Config configures a [Client].
type Config struct {
	// URL is required. It is the http or https URL of the API, with user and password, and with a
	// path if the API has a prefix. Percent-encode special characters in user and password.
	URL string
	// TLS configures https, and must be nil for an http URL. If TLS is nil, the client trusts the
	// system's root certificates.
	TLS *tls.Config
	// Logger receives the panics of the callbacks in TLS. Defaults to slog.Default().
	Logger *slog.Logger
	// Timeout limits each request, including the time to read the answer. Defaults to 10 seconds.
	Timeout time.Duration
	// Accept, if not nil, checks that the client is allowed to use this cluster. The client calls
	// Accept before each request, until Accept has succeeded once. If Accept returns an error, the
	// request fails. Requests through the Client that is passed to Accept skip the check.
	Accept func(context.Context, *Client) error
}

// A Client calls the API. It is safe for concurrent use.
type Client struct {
	baseURL        string // without a slash at the end
	redactURL      bool   // hide baseURL, because it might contain a part of the password
	user, password string
	timeout        time.Duration
	http           *http.Client

	accept     func(context.Context, *Client) error
	acceptLock chan struct{} // held during accept; a channel, so that a request can stop waiting
	accepted   atomic.Bool

	lastTimeout *atomic.Pointer[cachedTimeout]
	size        *brokerSize

	mustListExchanges atomic.Bool // set once a GET of a single exchange has failed with status 500
}

// A cachedTimeout is the error of a request that timed out. For a while, other requests fail at
// once with the same error, so that an operation with many requests waits for only one timeout.
type cachedTimeout struct {
	err   error
	until time.Time
}

// New returns a client. It checks config but makes no request.
func New(config Config) (*Client, error) {
	if redact.IsList(config.URL) {
		return nil, errors.New("management URL: has several URLs, but must be that of one node")
	}
	u, err := url.Parse(config.URL)
	if err != nil || redact.Mangled(config.URL) {
		if err := redact.CheckEnds(config.URL); err != nil {
			return nil, fmt.Errorf("management URL: %w", err)
		}
		// Do not wrap the parser's error: it contains the URL with its password.
		return nil, errors.New("management URL: must be like http://user:password@host:15672; percent-encode special characters in user and password")
	}
	if u.Scheme != "http" && u.Scheme != "https" {
		return nil, errors.New("management URL: the scheme must be http or https")
	}
	if u.Host == "" {
		return nil, errors.New("management URL: has no host")
	}
	if u.Scheme == "http" && config.TLS != nil {
		return nil, errors.New("management URL: begins with http, which is plain text, but certificates are configured: use https, or name the certificates only in the amqps URL (?cacertfile=ca.pem)")
	}
	c := &Client{
		timeout:     config.Timeout,
		user:        u.User.Username(),
		accept:      config.Accept,
		acceptLock:  make(chan struct{}, 1),
		lastTimeout: new(atomic.Pointer[cachedTimeout]),
		size:        new(brokerSize),
	}
	c.password, _ = u.User.Password()
	if c.timeout == 0 {
		c.timeout = 10 * time.Second
	}
	u.User = nil
	u.RawQuery = ""
	u.Fragment = ""
	c.baseURL = strings.TrimSuffix(u.String(), "/")
	c.redactURL = redact.Ambiguous(config.URL)
	transport := http.DefaultTransport.(*http.Transport).Clone() //nolint:forcetypeassert // net/http defines it so
	transport.MaxIdleConnsPerHost = maxConnections
	transport.MaxConnsPerHost = maxConnections
	if config.TLS != nil {
		transport.TLSClientConfig = withSafeCallbacks(config.TLS, config.Logger)
	}
	// Following a redirect could send the password in plain text, or turn a DELETE into a GET.
	noRedirects := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	c.http = &http.Client{Transport: transport, CheckRedirect: noRedirects}
	return c, nil
}

// maxConnections limits the concurrent requests. Further requests wait.
const maxConnections = 8

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// String returns the URL without user and password.
func (c *Client) String() string {
	if c.redactURL {
		return redact.Address
	}
	return c.baseURL
}

// Any method's error can wrap one of these errors.
var (
	// ErrNotFound means that the object or its virtual host does not exist.
	ErrNotFound = errors.New("not found")
	// ErrRefused means that the user or password is wrong, or that the user lacks a tag or access
	// to the virtual host.
	ErrRefused = errors.New("refused")
	// ErrUnreachable means that no server answers, or that the server is not RabbitMQ.
	ErrUnreachable = errors.New("the management API cannot be reached")
)

// A StatusError is the error of a request that the API answered with a status other than 2xx.
type StatusError struct {
	Method string
	Path   string
	Status int
	// Reason is the broker's explanation, shortened if it is long. It can be empty.
	Reason string
	// Needs describes the tags and permissions that a user needs for the request.
	Needs string
	body  []byte
}

func (e *StatusError) Error() string {
	s := fmt.Sprintf("management API: %s %s: %d %s", e.Method, e.Path, e.Status, http.StatusText(e.Status))
	if e.Reason != "" {
		s += ": " + e.Reason
	}
	if e.Needs != "" && errors.Is(e, ErrRefused) {
		s += "; it needs " + e.Needs
	}
	return s
}

// Is makes errors.Is find [ErrNotFound] and [ErrRefused].
func (e *StatusError) Is(target error) bool {
	switch e.Status {
	case http.StatusNotFound:
		return target == ErrNotFound
	case http.StatusUnauthorized, http.StatusForbidden:
		return target == ErrRefused
	}
	return false
}

const (
	maxResponseBytes = 64 << 20
	maxReasonLength  = 500 // in characters
)

func get[T any](ctx context.Context, c *Client, path, needs string) (T, error) {
	var answer T
	err := c.do(ctx, http.MethodGet, path, needs, nil, &answer)
	return answer, err
}

// do calls Config.Accept if necessary, and then makes a request. It sends the payload as JSON, and
// decodes the response into the result argument. The payload and the result may be nil.
func (c *Client) do(ctx context.Context, method, path, needs string, payload, result any) error {
	if err := c.ensureAccepted(ctx); err != nil {
		return err
	}
	_, err := c.request(ctx, method, path, needs, payload, result)
	return err
}

func (c *Client) ensureAccepted(ctx context.Context) error {
	if c.accept == nil || c.accepted.Load() {
		return nil
	}
	select {
	case c.acceptLock <- struct{}{}:
		defer func() { <-c.acceptLock }()
	case <-ctx.Done():
		return fmt.Errorf("%w: wait for the check of its cluster: %w", ErrUnreachable, context.Cause(ctx))
	}
	if c.accepted.Load() {
		return nil
	}
	err := c.accept(ctx, c.Unchecked())
	c.accepted.Store(err == nil)
	return err
}

// Unchecked returns a client that shares c's connections, but skips Config.Accept. Use it only
// where an answer from the wrong cluster does no harm.
func (c *Client) Unchecked() *Client {
	return &Client{
		baseURL:     c.baseURL,
		redactURL:   c.redactURL,
		user:        c.user,
		password:    c.password,
		timeout:     c.timeout,
		http:        c.http,
		lastTimeout: c.lastTimeout,
		size:        c.size,
	}
}

// request makes a request without calling Config.Accept, and returns the response's header.
func (c *Client) request(ctx context.Context, method, path, needs string, payload, result any) (http.Header, error) {
	if s := c.lastTimeout.Load(); s != nil && ctx.Err() == nil && time.Now().Before(s.until) {
		return nil, s.err
	}
	timeoutErr := deadline.Error(c.timeout)
	ctx, cancel := context.WithTimeoutCause(ctx, c.timeout, timeoutErr)
	defer cancel()
	what := method + " " + c.String() + path
	var body io.Reader = http.NoBody
	if payload != nil {
		text, err := json.Marshal(payload)
		if err != nil {
			return nil, fmt.Errorf("management API: %s %s: %w", method, path, err)
		}
		body = bytes.NewReader(text)
	}
	request, err := http.NewRequestWithContext(ctx, method, c.baseURL+path, body)
	if err != nil {
		return nil, fmt.Errorf("management API: %s %s: %w", method, path, err)
	}
	request.Header.Set("Accept", "application/json")
	request.Header.Set("Content-Type", "application/json")
	if c.user != "" || c.password != "" {
		request.SetBasicAuth(c.user, c.password)
	}
	response, text, err := c.roundTrip(request) //nolint:bodyclose // roundTrip has closed the body
	if err != nil {
		cause := context.Cause(ctx)
		if cause != nil {
			err = cause
		} else if c.redactURL {
			err = redact.Error(err)
		}
		err = fmt.Errorf("%w: %s: %w", ErrUnreachable, what, err)
		if errors.Is(cause, timeoutErr) {
			c.lastTimeout.Store(&cachedTimeout{err, time.Now().Add(c.timeout)})
		}
		return nil, err
	}
	if response.StatusCode/100 != 2 {
		e := &StatusError{
			Method: method,
			Path:   path,
			Status: response.StatusCode,
			Reason: parseReason(text),
			Needs:  needs,
			body:   text,
		}
		if to, err := response.Location(); err == nil {
			e.Reason = "it redirects to " + to.Scheme + "://" + to.Host + ", but the client follows no redirects"
		}
		return nil, e
	}
	if result == nil {
		return response.Header, nil
	}
	if err := unmarshal(text, result); err != nil {
		return nil, fmt.Errorf("%w: %s: the answer is not RabbitMQ's: %w", ErrUnreachable, what, err)
	}
	return response.Header, nil
}

func (c *Client) roundTrip(request *http.Request) (*http.Response, []byte, error) {
	response, err := c.http.Do(request)
	if err != nil {
		return nil, nil, err
	}
	defer response.Body.Close() //nolint:errcheck // the body was only read
	text, err := io.ReadAll(io.LimitReader(response.Body, maxResponseBytes+1))
	if err == nil && len(text) > maxResponseBytes {
		err = fmt.Errorf("the answer is longer than %d bytes", maxResponseBytes)
	}
	return response, text, err
}

// parseReason returns RabbitMQ's explanation from an error response. It returns "" for other
// bodies, such as a proxy's error page.
func parseReason(body []byte) string {
	var answer struct{ Error, Reason string }
	_ = json.Unmarshal(body, &answer) // skips a field of another type
	reason := cmp.Or(answer.Reason, answer.Error)
	if shortened := fmt.Sprintf("%.*s", maxReasonLength, reason); shortened != reason {
		return shortened + "…"
	}
	return reason
}

// objectPath returns the path of an object in a virtual host. It fails for the names "." and "..":
// the API treats them as relative path segments, even if they are encoded.
func objectPath(kind, vhost, name string) (string, error) {
	for _, segment := range []string{vhost, name} {
		if segment == "." || segment == ".." {
			return "", fmt.Errorf("%w: the management API has no address for an object named %q", ErrNotFound, segment)
		}
	}
	return "/api/" + kind + "/" + url.PathEscape(vhost) + "/" + url.PathEscape(name), nil
}
