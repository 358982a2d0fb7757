package cookbook

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ladderhttp"
	"github.com/rabbitladder/ladder/laddertest"
)

// newClient returns the client of the example of ladderhttp.Do, to which the cookbook links.
func newClient() *http.Client {
	transport := &http.Transport{
		DialContext:         (&net.Dialer{Timeout: 10 * time.Second}).DialContext,
		ForceAttemptHTTP2:   true,
		HTTP2:               &http.HTTP2Config{SendPingTimeout: 10 * time.Second}, // finds a dead connection
		MaxIdleConnsPerHost: 10,                                                   // the consumer's Concurrency
		IdleConnTimeout:     time.Minute,
		TLSHandshakeTimeout: 10 * time.Second,
		Proxy:               http.ProxyFromEnvironment,
	}
	return &http.Client{Transport: transport, Timeout: 10 * time.Second}
}

// docs: begin

func postTo(client *http.Client, url string) ladder.Handler {
	return func(ctx context.Context, d *ladder.Delivery) error {
		request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(d.Body))
		if err != nil {
			return errors.New("the URL is malformed") // err quotes the URL, which can have a secret
		}
		request.Header.Set("Content-Type", "application/json")
		response, err := ladderhttp.Do(client, request)
		if err != nil {
			return err
		}
		_, _ = io.CopyN(io.Discard, response.Body, 64<<10) // lets the client reuse the connection
		_ = response.Body.Close()
		return nil
	}
}

// docs: end

func invoices(rabbit *ladder.Connection) ladder.ConsumerConfig {
	config := ladder.ConsumerConfig{
		Connection:     rabbit,
		Queue:          "invoices",
		RateLimit:      ladder.Rate{Messages: 5, Per: time.Second}, // for all replicas together
		HandlerTimeout: 10 * time.Second,                           // cancels a request that hangs
	}
	return config
}

func webhooks(rabbit *ladder.Connection) ladder.ConsumerConfig {
	return ladder.ConsumerConfig{
		Connection:   rabbit,
		Queue:        "webhooks",
		Destinations: []string{"webhook"},
		Key: func(d *ladder.Delivery) string {
			return fmt.Sprint(d.Headers["customer"]) // text or number
		},
		HandlerTimeout: 10 * time.Second,
		MaxAge:         24 * time.Hour,
		Retry:          ladder.ExponentialBackoff{MaxAttempts: -1, Max: 5 * time.Minute}, // MaxAge ends the retries
	}
}

func notify(ctx context.Context, publisher *ladder.Publisher, customer string, event []byte) error {
	return publisher.Publish(ctx, "webhook", amqp.Publishing{Headers: amqp.Table{"customer": customer}, Body: event})
}

func TestOneCustomerDelaysNoOther(t *testing.T) {
	t.Parallel()
	s, accepted := newSite(t), make(chan string, 10)
	config := webhooks(s.rabbit)
	config.Concurrency = 1 // the hold begins before the next message starts
	s.consume(t, config, func(_ context.Context, d *ladder.Delivery) error {
		if config.Key(d) == "troubled" {
			return ladder.UnavailableFor(assert.AnError, time.Hour)
		}
		accepted <- config.Key(d)
		return nil
	})
	publisher, err := ladder.NewPublisher(s.ladder, ladder.PublisherConfig{Connection: s.rabbit})
	require.NoError(t, err)
	defer func() { assert.NoError(t, publisher.Close(t.Context())) }()
	for _, customer := range []string{"troubled", "troubled", "steady"} {
		require.NoError(t, notify(t.Context(), publisher, customer, nil))
	}
	assert.Equal(t, "steady", next(t, accepted))
}

func TestResultOfEachStatus(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		status      int
		retryAfter  string
		unavailable bool
		wait        time.Duration
		attempts    int // until the message fails; 0 if it succeeds or the API is unavailable
	}{
		{status: http.StatusNoContent},
		{status: http.StatusFound, attempts: 10},
		{status: http.StatusUnauthorized, attempts: 10},
		{status: http.StatusInternalServerError, attempts: 10},
		{status: http.StatusServiceUnavailable, unavailable: true},
		{status: http.StatusTooManyRequests, unavailable: true, wait: time.Second},
		{status: http.StatusTooManyRequests, retryAfter: "7", unavailable: true, wait: 7 * time.Second},
		{status: http.StatusTooManyRequests, retryAfter: "86400", unavailable: true, wait: 12 * time.Hour},
	} {
		t.Run(fmt.Sprint(c.status, " ", c.retryAfter), func(t *testing.T) {
			t.Parallel()
			api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Retry-After", c.retryAfter)
				w.Header().Set("Location", "/elsewhere")
				w.Header().Set("Connection", "close") // closing another test's server closes idle connections
				w.WriteHeader(c.status)
			}))
			defer api.Close()
			result := postTo(newClient(), api.URL)(t.Context(), &ladder.Delivery{})
			wait, unavailable := ladder.AsUnavailable(result)
			require.Equal(t, c.unavailable, unavailable)
			assert.Equal(t, c.wait, wait)
			if unavailable {
				return
			}
			l, err := ladder.New(ladder.Config{})
			require.NoError(t, err)
			laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
				t.Helper()
				b.Consume(invoices(nil), func(context.Context, *ladder.Delivery) error { return result })
				b.Enqueue("invoices", amqp.Publishing{})
				b.Drain()
				attempts := 0
				for _, d := range b.Failed("invoices") {
					attempts += d.Attempt
				}
				assert.Equal(t, c.attempts, attempts)
			})
		})
	}
}

func TestMalformedURLStaysOutOfTheError(t *testing.T) {
	t.Parallel()
	assert.EqualError(t, postTo(newClient(), "https://api.invalid/%secret")(t.Context(), &ladder.Delivery{}), "the URL is malformed")
}

func TestAPIThatHangsIsUnavailable(t *testing.T) {
	t.Parallel()
	release := make(chan struct{})
	api := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-release }))
	defer api.Close()
	defer close(release)
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	_, unavailable := ladder.AsUnavailable(postTo(newClient(), api.URL)(ctx, &ladder.Delivery{}))
	assert.True(t, unavailable)
}

// The dialer divides its timeout among the addresses of a name. Without a timeout, the first
// address can take two minutes, and no request reaches the second.
func TestDialEndsWithinTheRequestTimeout(t *testing.T) {
	t.Parallel()
	api := httptest.NewServer(nil)
	defer api.Close()
	synctest.Test(t, func(t *testing.T) {
		client := newClient()
		transport, _ := client.Transport.(*http.Transport)
		require.NotNil(t, transport.DialContext)
		hang := &httptrace.ClientTrace{ConnectStart: func(_, _ string) { time.Sleep(client.Timeout + time.Millisecond) }}
		_, err := transport.DialContext(httptrace.WithClientTrace(t.Context(), hang), "tcp", api.Listener.Addr().String())
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.True(t, transport.ForceAttemptHTTP2, "a DialContext turns HTTP/2 off")
	})
}

func TestMessageOutlastsOutageAndRateLimit(t *testing.T) {
	t.Parallel()
	var requests atomic.Int64
	accepted := make(chan string, 10)
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch requests.Add(1) {
		case 1:
			w.WriteHeader(http.StatusServiceUnavailable)
		case 2:
			w.Header().Set("Retry-After", "1")
			w.WriteHeader(http.StatusTooManyRequests)
		default:
			body, err := io.ReadAll(r.Body)
			assert.NoError(t, err)
			accepted <- string(body)
		}
	}))
	t.Cleanup(api.Close)
	s := newSite(t)
	s.consume(t, invoices(s.rabbit), postTo(newClient(), api.URL))
	require.NoError(t, s.ch.PublishWithContext(t.Context(), "", "invoices", false, false, amqp.Publishing{Body: []byte("17")}))
	assert.Equal(t, "17", next(t, accepted))
}

// The policy allows one attempt, so the message would fail if the interrupted request counted.
func TestShutdownDuringARequestUsesNoAttempt(t *testing.T) {
	t.Parallel()
	ctx, shutDown := context.WithCancel(t.Context())
	defer shutDown()
	api := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		shutDown()
		<-r.Context().Done()
	}))
	t.Cleanup(api.Close)
	s := newSite(t)
	config := invoices(s.rabbit)
	config.Retry = ladder.ExponentialBackoff{MaxAttempts: 1}
	config.ShutdownTimeout = 2 * time.Second
	consumer, err := ladder.NewConsumer(s.ladder, config)
	require.NoError(t, err)
	ended := make(chan error, 1)
	go func() { ended <- consumer.Run(ctx, postTo(newClient(), api.URL)) }()
	next(t, consumer.Ready())
	require.NoError(t, s.ch.PublishWithContext(t.Context(), "", "invoices", false, false, amqp.Publishing{}))
	require.NoError(t, next(t, ended))

	attempts := make(chan int, 10)
	s.consume(t, config, func(_ context.Context, d *ladder.Delivery) error {
		attempts <- d.Attempt
		return nil
	})
	assert.Equal(t, 1, next(t, attempts))
}
