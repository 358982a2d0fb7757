package ladderui_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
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
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testserver"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ladderui"
	"github.com/rabbitladder/ladder/ops"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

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

// browser is shared by all tests.
var browser struct {
	sync.Once
	ctx context.Context //nolint:containedctx // chromedp's contexts are its handles
	err error
}

func startBrowser(tb testing.TB) (context.Context, error) {
	tb.Helper()
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.NoSandbox, chromedp.WSURLReadTimeout(testwait.Limit))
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

// open opens the page in a tab in Berlin, with scripts or without.
func (s *site) open(path string, scripts bool) *tab {
	s.Helper()
	return s.openURL(s.server.URL+"/admin/ladder/"+path, scripts)
}

func (s *site) openURL(url string, scripts bool) *tab {
	s.Helper()
	testserver.Slow(s.TB)
	browser.Do(func() { browser.ctx, browser.err = startBrowser(s) }) //nolint:fatcontext // once
	if errors.Is(browser.err, exec.ErrNotFound) && os.Getenv("CI") == "" {
		s.Skip("there is no Chromium: run scripts/ensure-chromium")
	}
	require.NoError(s, browser.err)
	ctx, cancel := chromedp.NewContext(browser.ctx)
	s.Cleanup(cancel)
	_, err := chromedp.Call(ctx, emulation.SetScriptExecutionDisabled, emulation.SetScriptExecutionDisabledParams{Value: !scripts})
	require.NoError(s, err)
	_, err = chromedp.Call(ctx, emulation.SetTimezoneOverride, emulation.SetTimezoneOverrideParams{TimezoneID: "Europe/Berlin"})
	require.NoError(s, err)
	t := &tab{s, ctx}
	t.do(chromedp.EmulateViewport(1400, 1000), chromedp.Navigate(url))
	return t
}

func (t *tab) do(steps ...chromedp.Action[chromedp.Void]) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.ctx, stepLimit)
	defer cancel()
	require.NoError(t, chromedp.Do(ctx, steps...))
}

// eval returns the value of an expression in the page.
func eval[T any](t *tab, expression string) T {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.ctx, stepLimit)
	defer cancel()
	value, err := chromedp.Run(ctx, chromedp.Evaluate[T](expression))
	require.NoError(t, err)
	return value
}

// click clicks on what an XPath expression finds, and waits for the page that this loads, if any.
func (t *tab) click(path string) {
	t.Helper()
	loads := eval[bool](t, fmt.Sprintf(`window.leaving = document.evaluate(%q, document).iterateNext().matches("a, button:not([formaction])")`, path))
	t.do(chromedp.Click(path))
	ctx, cancel := context.WithTimeout(t.ctx, stepLimit)
	defer cancel()
	for ; loads; time.Sleep(20 * time.Millisecond) {
		loaded, err := chromedp.Run(ctx, chromedp.Evaluate[bool](`!window.leaving && document.readyState === "complete"`))
		loads = err != nil || !loaded
		require.NoError(t, ctx.Err(), "no page after a click on %s", path)
	}
}

// goTo clicks on a link of the navigation.
func (t *tab) goTo(title string) {
	t.Helper()
	t.click(`//nav/a[span="` + title + `"]`)
}

// fill sets the value of the field with a label.
func (t *tab) fill(label, value string) {
	t.Helper()
	t.do(chromedp.SetValue(fmt.Sprintf(`//label[starts-with(., %q)]/*`, label), value))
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
	ctx, cancel := context.WithTimeout(t.ctx, stepLimit)
	defer cancel()
	for last := ""; ; time.Sleep(50 * time.Millisecond) {
		all, err := chromedp.Run(ctx, chromedp.Evaluate[string](`(document.readyState === "complete" ? document.body : null).innerText`)) // it fails while a page loads
		if err == nil && strings.Contains(all, text) == has {
			return
		}
		last = cmp.Or(all, last)
		require.NoError(t, ctx.Err(), "%q on the page must be %t: %v\n%s", text, has, err, last)
	}
}

// reloadUntil opens the start page again until it contains a text.
func (t *tab) reloadUntil(text string) {
	t.Helper()
	for ctx := testwait.Context(t); ; time.Sleep(500 * time.Millisecond) {
		t.do(chromedp.Navigate(eval[string](t, `new URL("./", location).href`)))
		all := eval[string](t, `document.body.innerText`)
		if strings.Contains(all, text) {
			return
		}
		require.NoError(t, ctx.Err(), "%q is not on the page:\n%s", text, all)
	}
}
