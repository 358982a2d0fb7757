package ladderui_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/brokertest"
	"github.com/rabbitladder/ladder/internal/patience"
	"github.com/rabbitladder/ladder/ladderui"
	"github.com/rabbitladder/ladder/ops"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

const queue, destination = "mailer", "email.welcome"

// A site is a ladder with a consumer, and a service with the page under /admin/ladder/.
type site struct {
	testing.TB
	url       string
	operator  *ops.Operator
	publisher *ladder.Publisher
	server    *httptest.Server
	failure   atomic.Pointer[error] // the error that the handler returns
	arrived   chan string           // bodies of messages that the handler takes
	failed    int                   // how many messages have failed
}

func newSite(t *testing.T, change func(*ladderui.Config)) *site {
	t.Helper()
	s := &site{TB: t, url: brokertest.VHost(t), arrived: make(chan string, 10_000)}
	brokertest.UseLevels(t, s.url)
	s.failure.Store(new(error))
	l, err := ladder.New(ladder.Config{Unit: time.Minute, Levels: 3})
	require.NoError(t, err)
	rabbit := &ladder.Connection{URLs: []string{s.url}}
	s.publisher, err = ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.publisher.Close(context.Background())) })
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: rabbit, Queue: queue, Destinations: []string{destination}})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() {
		done <- consumer.Run(ctx, func(_ context.Context, d *ladder.Delivery) error {
			if failure := *s.failure.Load(); failure != nil {
				return ladder.Permanent(failure)
			}
			s.arrived <- string(d.Body)
			return nil
		})
	}()
	t.Cleanup(func() {
		cancel()
		require.NoError(t, <-done)
	})
	<-consumer.Ready()
	s.operator, err = ops.New(ops.Config{Ladder: l, Connection: rabbit, ManagementURL: brokertest.For(t).Broker.ManagementURL()})
	require.NoError(t, err)
	t.Cleanup(s.operator.Close)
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

func (s *site) until(holds func(*ops.Report) bool) {
	s.Helper()
	for ctx := patience.Context(s); ; time.Sleep(50 * time.Millisecond) {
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
	require.NoError(s, s.publisher.PublishBatch(patience.Context(s), messages))
}

// arrives waits for messages in any order.
func (s *site) arrives(bodies ...string) {
	s.Helper()
	var got []string
	for range bodies {
		select {
		case body := <-s.arrived:
			got = append(got, body)
		case <-time.After(patience.Limit):
			require.Fail(s, "not all messages arrived", "%d of %d", len(got), len(bodies))
		}
	}
	require.ElementsMatch(s, bodies, got)
}

// browser is shared by all tests.
var browser struct {
	sync.Once
	ctx context.Context //nolint:containedctx // chromedp's contexts are its handles
	err error
}

func startBrowser(tb testing.TB) (context.Context, error) {
	tb.Helper()
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.NoSandbox, chromedp.WSURLReadTimeout(patience.Limit))
	allocator, end := chromedp.NewExecAllocator(context.Background(), options...)
	brokertest.AfterTests(tb, func() error {
		end()
		return nil
	})
	ctx, _ := chromedp.NewContext(allocator)
	return ctx, chromedp.Do(ctx)
}

// A tab is a tab of the browser.
type tab struct {
	testing.TB
	ctx context.Context
}

// open opens the page in a tab, with scripts or without.
func (s *site) open(path string, scripts bool) *tab {
	s.Helper()
	return s.openURL(s.server.URL+"/admin/ladder/"+path, scripts)
}

func (s *site) openURL(url string, scripts bool) *tab {
	s.Helper()
	browser.Do(func() { browser.ctx, browser.err = startBrowser(s) }) //nolint:fatcontext // once
	if errors.Is(browser.err, exec.ErrNotFound) && os.Getenv("CI") == "" {
		s.Skip("there is no Chromium: run scripts/ensure-chromium")
	}
	require.NoError(s, browser.err)
	ctx, cancel := chromedp.NewContext(browser.ctx)
	s.Cleanup(cancel)
	_, err := chromedp.Call(ctx, emulation.SetScriptExecutionDisabled, emulation.SetScriptExecutionDisabledParams{Value: !scripts})
	require.NoError(s, err)
	t := &tab{s, ctx}
	t.do(chromedp.Navigate(url))
	return t
}

func (t *tab) do(steps ...chromedp.Action[chromedp.Void]) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.ctx, patience.Limit)
	defer cancel()
	require.NoError(t, chromedp.Do(ctx, steps...))
}

// eval returns the value of an expression in the page.
func eval[T any](t *tab, expression string) T {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.ctx, patience.Limit)
	defer cancel()
	value, err := chromedp.Run(ctx, chromedp.Evaluate[T](expression))
	require.NoError(t, err)
	return value
}

// click clicks on what an XPath expression finds.
func (t *tab) click(path string) {
	t.Helper()
	t.do(chromedp.Click(path))
}

// sees waits until the page contains all texts.
func (t *tab) sees(texts ...string) {
	t.Helper()
	for _, text := range texts {
		t.until(text, true)
	}
}

// until waits until the page contains a text, or does not contain it.
func (t *tab) until(text string, has bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.ctx, patience.Limit)
	defer cancel()
	for ; ; time.Sleep(50 * time.Millisecond) {
		all, err := chromedp.Run(ctx, chromedp.Evaluate[string](`document.body.innerText`)) // it fails while a page loads
		if err == nil && strings.Contains(all, text) == has {
			return
		}
		require.NoError(t, ctx.Err(), "%q on the page must be %t: %v\n%s", text, has, err, all)
	}
}
