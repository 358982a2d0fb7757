package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"os"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// A shop is a customer's endpoint in memory, with the program's consumer in front of it. Requests
// to any other host succeed.
type shop struct {
	*testing.T
	*laddertest.Broker
	answer   func(*http.Request) (*http.Response, error) // nil accepts everything
	start    time.Time
	calls    []time.Duration
	accepted map[string]time.Duration // by idempotency key

	urls      map[string]string // by customer
	lookupErr error
}

func runShop(t *testing.T, f func(s *shop)) {
	t.Helper()
	log.SetOutput(io.Discard)
	defer log.SetOutput(os.Stderr)
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
		s := &shop{T: t, Broker: b, start: time.Now(), accepted: map[string]time.Duration{}}
		s.urls = map[string]string{"shop": "https://user:secret@shop.invalid/secret?token=secret"}
		lookup := func(_ context.Context, customer string) (string, error) { return s.urls[customer], s.lookupErr }
		b.Consume(consumerConfig(&ladder.Connection{Logger: slog.New(slog.DiscardHandler)}), sender{lookup, newClient(s)}.send)
		f(s)
	})
}

func (s *shop) RoundTrip(r *http.Request) (response *http.Response, err error) {
	s.calls = append(s.calls, s.now())
	if response, err = reply(http.StatusOK); s.answer != nil && r.URL.Host == "shop.invalid" {
		response, err = s.answer(r)
	}
	if err == nil && response.StatusCode/100 == 2 {
		s.accepted[r.Header.Get("Idempotency-Key")] = s.now()
	}
	return response, err
}

func (s *shop) now() time.Duration { return time.Since(s.start) }

// publish publishes n events with the identifiers 0, 1 and so on, the first one now.
func (s *shop) publish(n int, interval time.Duration) {
	publisher := s.Publisher()
	for i := range n {
		require.NoError(s, publisher.PublishDelayed(s.Context(), queue, time.Duration(i)*interval, event("shop", strconv.Itoa(i))))
	}
}

func event(customer, id string) amqp.Publishing {
	return amqp.Publishing{MessageId: id, Headers: amqp.Table{customerHeader: customer}, Body: []byte(`{"order":7}`)}
}

// reply returns a response that repeats the URL's secret wherever it can.
func reply(status int, retryAfter ...string) (*http.Response, error) {
	return &http.Response{
		StatusCode: status, Status: fmt.Sprint(status, " secret"), Body: io.NopCloser(strings.NewReader("Cannot POST /secret")),
		Header: http.Header{"Retry-After": retryAfter, "Location": {"/secret/"}},
	}, nil
}

func TestRequest(t *testing.T) {
	runShop(t, func(s *shop) {
		s.answer = func(r *http.Request) (*http.Response, error) {
			body, err := io.ReadAll(r.Body)
			require.NoError(s, err)
			user, password, _ := r.BasicAuth()
			assert.Equal(s, []string{"POST", "/secret?token=secret", "user", "secret", "application/json", "0", `{"order":7}`},
				[]string{r.Method, r.URL.RequestURI(), user, password, r.Header.Get("Content-Type"), r.Header.Get("Idempotency-Key"), string(body)})
			if len(s.calls) == 1 {
				return reply(http.StatusInternalServerError)
			}
			return reply(http.StatusNoContent)
		}
		s.publish(1, 0)
		s.Drain()
		assert.Len(s, s.calls, 2)
		assert.Empty(s, s.Failed(queue))
	})
}

func TestOutageOfThirtyMinutes(t *testing.T) {
	const outage, events = 30 * time.Minute, 180
	downs := map[string]func(*http.Request) (*http.Response, error){
		"refused": func(*http.Request) (*http.Response, error) { return nil, errors.New("connection refused") },
		"timeout": func(r *http.Request) (*http.Response, error) { <-r.Context().Done(); return nil, r.Context().Err() },
	}
	for _, status := range []int{408, 429, 502, 503, 504, 521} {
		downs[strconv.Itoa(status)] = func(*http.Request) (*http.Response, error) { return reply(status) }
	}
	for name, down := range downs {
		t.Run(name, func(t *testing.T) {
			runShop(t, func(s *shop) {
				s.answer = down
				s.publish(events, outage/events)
				s.Advance(outage)
				s.answer = nil
				s.Drain()
				assert.Empty(s, s.Failed(queue))
				assert.Len(s, s.accepted, events)
				assert.Less(s, len(s.calls), events+100)
				assert.LessOrEqual(s, s.now(), outage+6*time.Minute)
			})
		})
	}
}

func TestTooManyRequests(t *testing.T) {
	for value, wait := range map[string]time.Duration{
		"120":                           2 * time.Minute,
		"Sat, 01 Jan 2000 00:05:00 GMT": 5 * time.Minute,
		"99999999999999999999":          time.Hour,
	} {
		t.Run(value, func(t *testing.T) {
			runShop(t, func(s *shop) {
				s.answer = func(*http.Request) (*http.Response, error) { return reply(http.StatusTooManyRequests, value) }
				s.publish(3, 0)
				s.Advance(0)
				s.answer = nil
				s.Drain()
				require.Len(s, s.accepted, 3)
				assert.GreaterOrEqual(s, s.calls[1], wait, "the customer's other events wait too")
				assert.Less(s, s.calls[1], wait+time.Minute)
			})
		})
	}
}

func TestABurstKeepsToTheCustomersRate(t *testing.T) {
	const events = 50
	runShop(t, func(s *shop) {
		s.publish(events, 0)
		s.urls["other"] = "https://other.invalid"
		s.Enqueue(queue, event("other", "behind the burst"))
		s.Advance(5*time.Second - time.Millisecond)
		assert.Contains(s, s.accepted, "behind the burst")
		assert.Len(s, s.accepted, 25+1)
		s.Drain()
		assert.Len(s, s.accepted, events+1)
		assert.Len(s, s.calls, events+1)
	})
}

func TestCustomersChangeDuringAnOutage(t *testing.T) {
	runShop(t, func(s *shop) {
		s.answer = func(*http.Request) (*http.Response, error) { return reply(http.StatusTooManyRequests, "600") }
		s.urls["leaving"] = s.urls["shop"]
		require.NoError(s, publish(s.Context(), s.Publisher(), "leaving", 7))
		s.publish(20, 0)
		s.Advance(time.Minute)

		s.urls["new"] = "https://new.invalid"
		s.Enqueue(queue, event("new", "welcome"))
		s.Advance(0)
		require.Equal(s, map[string]time.Duration{"welcome": time.Minute}, s.accepted, "the new customer does not wait")

		s.urls["shop"] = "https://moved.invalid"
		delete(s.urls, "leaving")
		s.Drain()
		assert.Len(s, s.accepted, 21)
		require.Len(s, s.Failed(queue), 1)
		assert.Equal(s, `"leaving" is not a customer`, s.Failed(queue)[0].Failure.Reason)
	})
}

func TestFailedLookupIsRetried(t *testing.T) {
	runShop(t, func(s *shop) {
		s.lookupErr = errors.New("the database is down")
		s.publish(1, 0)
		s.Advance(time.Hour)
		require.Empty(s, s.calls)
		s.lookupErr = nil
		s.Drain()
		assert.Len(s, s.accepted, 1)
	})
}

func TestGoneFailsAtOnce(t *testing.T) {
	runShop(t, func(s *shop) {
		s.answer = func(*http.Request) (*http.Response, error) { return reply(http.StatusGone) }
		s.publish(1, 0)
		s.Drain()
		assert.Len(s, s.calls, 1)
		require.Len(s, s.Failed(queue), 1)
		assert.Equal(s, "ladder: https://shop.invalid answered 410 Gone", s.Failed(queue)[0].Failure.Reason)
	})
}

func TestEventsOutlastABadDeployment(t *testing.T) {
	const outage, events = 12 * time.Hour, 20
	for _, status := range []int{302, 307, 400, 401, 404, 500} {
		runShop(t, func(s *shop) {
			s.answer = func(*http.Request) (*http.Response, error) { return reply(status) }
			s.publish(events, outage/events)
			s.Advance(outage)
			s.answer = nil
			s.Drain()
			assert.Len(s, s.accepted, events, status)
			assert.LessOrEqual(s, s.now(), outage+150*time.Minute+time.Second, status)
		})
	}
}

func TestADayOfServerErrorsCostsFewRequests(t *testing.T) {
	const events = 200
	runShop(t, func(s *shop) {
		s.answer = func(*http.Request) (*http.Response, error) { return reply(http.StatusInternalServerError) }
		s.publish(events, 0)
		s.Drain()
		assert.InDelta(s, 18, float64(len(s.calls))/events, 0.5)
	})
}

func TestRequestTimesOutBeforeItsHandler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hanging := &shop{answer: func(r *http.Request) (*http.Response, error) {
			<-r.Context().Done()
			return nil, r.Context().Err()
		}}
		ctx, cancel := context.WithTimeout(t.Context(), consumerConfig(nil).HandlerTimeout)
		defer cancel()
		require.ErrorIs(t, sendTo(ctx, "https://shop.invalid", hanging), context.DeadlineExceeded)
		assert.NoError(t, ctx.Err())
	})
}

func TestServerErrorsHoldNoOtherEventBack(t *testing.T) {
	runShop(t, func(s *shop) {
		s.answer = func(r *http.Request) (*http.Response, error) {
			if r.Header.Get("Idempotency-Key") == "9" {
				return reply(http.StatusOK)
			}
			return reply(http.StatusInternalServerError)
		}
		s.publish(10, 0)
		s.Advance(time.Hour)
		require.Len(s, s.accepted, 1)
		assert.Less(s, s.accepted["9"], 2*time.Second, "it waits only for the customer's rate")
		assert.Empty(s, s.Failed(queue))
	})
}

func TestEventsFailAfterADay(t *testing.T) {
	for _, status := range []int{500, 503} {
		runShop(t, func(s *shop) {
			s.answer = func(*http.Request) (*http.Response, error) { return reply(status) }
			s.publish(10, 0)
			s.Advance(24*time.Hour - time.Second)
			require.Empty(s, s.Failed(queue))
			s.Advance(time.Minute)
			require.Len(s, s.Failed(queue), 10)
			for _, d := range s.Failed(queue) {
				assert.Contains(s, d.Failure.Reason, ladder.ErrTooOld.Error())
			}
			assert.Less(s, s.calls[len(s.calls)-1], 24*time.Hour)
		})
	}
}

func TestACustomerCanBeANumber(t *testing.T) {
	for _, customer := range []any{"7", int8(7), int16(7), int32(7), int64(7)} {
		assert.Equal(t, "7", customerOf(&ladder.Delivery{Headers: amqp.Table{customerHeader: customer}}))
	}
}

func TestUnusableEvents(t *testing.T) {
	runShop(t, func(s *shop) {
		s.Enqueue(queue, event("shop", ""))
		s.Enqueue(queue, event("shop", "two\nlines"))
		s.Enqueue(queue, amqp.Publishing{MessageId: "no customer"})
		s.Drain()
		assert.Empty(s, s.calls)
		assert.Len(s, s.Failed(queue), 3)
	})
}

// An endlessBody counts what is read from it.
type endlessBody struct {
	read   int
	closed bool
}

func (b *endlessBody) Read(p []byte) (int, error) { b.read += len(p); return len(p), nil }
func (b *endlessBody) Close() error               { b.closed = true; return nil }

func TestEndlessResponse(t *testing.T) {
	for status, read := range map[int]int{http.StatusOK: 64 << 10, http.StatusGone: 4 << 10} {
		runShop(t, func(s *shop) {
			body := new(endlessBody)
			s.answer = func(*http.Request) (*http.Response, error) {
				return &http.Response{StatusCode: status, Body: body}, nil
			}
			s.publish(1, 0)
			s.Drain()
			assert.Equal(s, &endlessBody{read, true}, body)
		})
	}
}

func sendTo(ctx context.Context, url string, transport http.RoundTripper) error {
	s := sender{func(context.Context, string) (string, error) { return url, nil }, newClient(transport)}
	return s.send(ctx, &ladder.Delivery{MessageId: "1", Headers: amqp.Table{customerHeader: "shop"}})
}

func TestErrorsKeepTheURLSecret(t *testing.T) {
	for _, bad := range []string{"secret", "ftp://127.0.0.1/secret", "https:///secret", "https://127.0.0.1/secret%"} {
		err := sendTo(t.Context(), bad, nil)
		require.Error(t, err, bad)
		_, unavailable := ladder.AsUnavailable(err)
		assert.False(t, unavailable, bad)
		assert.NotContains(t, err.Error(), "secret")
	}

	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	defer server.Close()
	err := sendTo(t.Context(), "http://user:secret@"+server.Listener.Addr().String()+"/secret?token=secret", server.Client().Transport)
	_, unavailable := ladder.AsUnavailable(err)
	require.True(t, unavailable, err)
	assert.NotContains(t, err.Error(), "secret")
}

// The dialer divides its timeout among the addresses of a name. Without a timeout, the first
// address can take two minutes, and no request reaches the second.
func TestDialEndsWithinTheRequestTimeout(t *testing.T) {
	t.Parallel()
	api := httptest.NewServer(nil)
	defer api.Close()
	synctest.Test(t, func(t *testing.T) {
		transport := newTransport()
		require.NotNil(t, transport.DialContext)
		hang := &httptrace.ClientTrace{ConnectStart: func(_, _ string) { time.Sleep(requestTimeout + time.Millisecond) }}
		_, err := transport.DialContext(httptrace.WithClientTrace(t.Context(), hang), "tcp", api.Listener.Addr().String())
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.True(t, transport.ForceAttemptHTTP2, "a DialContext turns HTTP/2 off")
	})
}
