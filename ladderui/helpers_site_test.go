package ladderui_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ladderui"
	"github.com/rabbitladder/ladder/ops"
)

const queue, destination = "mailer", "email.welcome"

// stepLimit limits one step in the browser, or one request. It can read thousands of messages.
const stepLimit = 3 * testwait.Limit

// A site is a ladder with a consumer, and a service with the page under /admin/ladder/.
type site struct {
	testing.TB
	url       string
	operator  *ops.Operator
	publisher *ladder.Publisher
	server    *httptest.Server
	failure   atomic.Pointer[error]           // the error that the handler returns
	arrived   chan string                     // bodies of messages that the handler takes
	failed    int                             // how many messages have failed
	last      atomic.Pointer[ladder.Delivery] // the last message that the handler took
	late      lateLog
	browser   *browser // nil for the usual one
}

// A lateLog collects the lines of a log that are about late messages.
type lateLog struct{ last atomic.Pointer[string] }

func (l *lateLog) Write(line []byte) (int, error) {
	if text := string(line); strings.Contains(text, "message is late") {
		l.last.Store(&text)
	}
	return len(line), nil
}

func newSite(tb testing.TB, change func(*ladderui.Config)) *site {
	tb.Helper()
	return newSiteOn(tb, brokertest.For(tb).Broker, change)
}

func newSiteOn(tb testing.TB, broker *brokertest.Broker, change func(*ladderui.Config)) *site {
	tb.Helper()
	s := &site{TB: tb, url: broker.VHost(tb), arrived: make(chan string, 10_000)}
	brokertest.UseLevels(tb, s.url)
	s.failure.Store(new(error))
	l, err := ladder.New(ladder.Config{Unit: time.Minute, Levels: 3})
	require.NoError(tb, err)
	rabbit := brokertest.Steered(&ladder.Connection{URLs: []string{s.url}, DialTimeout: testwait.Limit / 2, Logger: slog.New(slog.NewTextHandler(&s.late, nil))})
	s.publisher, err = ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	require.NoError(tb, err)
	tb.Cleanup(func() { require.NoError(tb, s.publisher.Close(context.Background())) })
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: rabbit, Queue: queue, Destinations: []string{destination}})
	require.NoError(tb, err)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() {
		done <- consumer.Run(ctx, func(_ context.Context, d *ladder.Delivery) error {
			if failure := *s.failure.Load(); failure != nil {
				return ladder.Permanent(failure)
			}
			s.last.Store(d)
			s.arrived <- string(d.Body)
			return nil
		})
	}()
	tb.Cleanup(func() {
		cancel()
		require.NoError(tb, <-done)
	})
	<-consumer.Ready()
	s.operator, err = ops.New(ops.Config{Ladder: l, Connection: rabbit, ManagementURL: broker.ManagementURL()})
	require.NoError(tb, err)
	tb.Cleanup(s.operator.Close)
	s.serve(s.operator, change)
	return s
}

// serve mounts the page in a service.
func (s *site) serve(operator *ops.Operator, change func(*ladderui.Config)) {
	s.Helper()
	config := ladderui.Config{Operator: operator, Authorize: func(*http.Request) bool { return true }}
	if change != nil {
		change(&config)
	}
	page, err := ladderui.New(config)
	require.NoError(s, err)
	s.Cleanup(func() { ladderui.Stop(page) })
	mux := http.NewServeMux()
	mux.Handle("/admin/ladder/", page)
	s.server = httptest.NewServer(mux)
	s.Cleanup(s.server.Close)
}

// fail publishes messages for which the handler fails permanently.
func (s *site) fail(reason string, bodies ...string) {
	s.Helper()
	failure := errors.New(reason)
	s.failure.Store(&failure)
	s.publish(destination, bodies...)
	s.failed += len(bodies)
	s.until(func(r *ops.Report) bool {
		return len(r.FailedQueues) == 1 && r.FailedQueues[0].Ready == int64(s.failed)
	})
	s.failure.Store(new(error))
}

// store puts n messages into a failed queue, as a consumer would have. change completes each.
func (s *site) store(queue string, n int, change func(int, *amqp.Publishing)) {
	s.Helper()
	ch := s.channel()
	require.NoError(s, ch.Confirm(false))
	var last *amqp.DeferredConfirmation
	for i := range n {
		at := christmas.Add(time.Duration(i) * time.Second).UnixMilli()
		m := amqp.Publishing{MessageId: fmt.Sprint("id-", i), Headers: amqp.Table{
			ladder.HeaderDestination: destination, ladder.HeaderAttempt: int64(10), ladder.HeaderFailureQueue: queue,
			ladder.HeaderFailureReason: "smtp: connection refused", ladder.HeaderFailureFirst: at, ladder.HeaderFailureLast: at,
		}}
		change(i, &m)
		var err error
		last, err = ch.PublishWithDeferredConfirm("", ladder.FailedQueue(queue), false, false, m)
		require.NoError(s, err)
	}
	require.True(s, last.Wait())
}

// christmas is when the first message of store failed. In Berlin it was nine o'clock.
var christmas = time.Date(2025, 12, 24, 8, 0, 0, 0, time.UTC)

func (s *site) channel() *amqp.Channel {
	s.Helper()
	conn, err := amqp.Dial(s.url)
	require.NoError(s, err)
	s.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	require.NoError(s, err)
	return ch
}

func (s *site) until(holds func(*ops.Report) bool) {
	s.Helper()
	for ctx := testwait.Context(s); ; time.Sleep(50 * time.Millisecond) {
		report, err := s.operator.Glance(ctx)
		require.NoError(s, err)
		if holds(report) {
			return
		}
	}
}

func (s *site) publish(to string, bodies ...string) {
	s.Helper()
	messages := make([]ladder.Message, len(bodies))
	for i, body := range bodies {
		messages[i] = ladder.Message{Destination: to, Publishing: amqp.Publishing{Body: []byte(body)}}
	}
	require.NoError(s, s.publisher.PublishBatch(testwait.Context(s), messages))
}

// arrives waits for messages in any order.
func (s *site) arrives(bodies ...string) {
	s.Helper()
	var got []string
	for range bodies {
		select {
		case body := <-s.arrived:
			got = append(got, body)
		case <-time.After(stepLimit):
			require.Fail(s, "not all messages arrived", "%d of %d", len(got), len(bodies))
		}
	}
	require.ElementsMatch(s, bodies, got)
}

// unreachable returns an operator whose broker does not exist.
func unreachable(tb testing.TB, config ladder.Config) *ops.Operator {
	tb.Helper()
	l, err := ladder.New(config)
	require.NoError(tb, err)
	o, err := ops.New(ops.Config{Ladder: l, Connection: &ladder.Connection{URLs: []string{"amqp://user:secret@127.0.0.1:1"}}})
	require.NoError(tb, err)
	return o
}
