package consuming_test

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testserver"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// runParts calls ladder.Run in the background. ended gets its result.
func runParts(t *testing.T, parts ...ladder.Part) (stop func(), ended <-chan error) {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	result, returned := make(chan error, 1), make(chan struct{})
	go func() {
		defer close(returned)
		result <- ladder.Run(ctx, parts...)
	}()
	t.Cleanup(func() { <-returned })
	return stop, result
}

func consumerOf(t *testing.T, l *ladder.Ladder, rabbit *ladder.Connection, queue string) *ladder.Consumer {
	t.Helper()
	c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: rabbit, Queue: queue, Destinations: []string{queue}})
	require.NoError(t, err)
	return c
}

// webServer returns a server for a free port. The channel gets its address once it listens.
func webServer(handler http.HandlerFunc) (server *http.Server, address <-chan string) {
	listening := make(chan string, 1)
	return &http.Server{
		Addr: "127.0.0.1:0", Handler: handler, ReadHeaderTimeout: testwait.Limit,
		BaseContext: func(l net.Listener) context.Context {
			listening <- l.Addr().String()
			return context.Background()
		},
	}, listening
}

// fetch requests a page in the background. The channel gets its text, or that of the error.
func fetch(t *testing.T, client *http.Client, address string) <-chan string {
	t.Helper()
	request, err := http.NewRequestWithContext(testwait.Context(t), http.MethodGet, address, http.NoBody)
	require.NoError(t, err)
	request.Close = true
	text := make(chan string, 1)
	go func() {
		answer, err := client.Do(request)
		if err != nil {
			text <- err.Error()
			return
		}
		page, _ := io.ReadAll(answer.Body)
		_ = answer.Body.Close()
		text <- string(page)
	}()
	return text
}

// One consumer has a backlog and the other can't connect yet. A handler or task that did not wait
// for it would have its message parked.
func TestRunStartsHandlersAndTasksWhenQueuesAreBound(t *testing.T) {
	t.Parallel()
	l, address, _ := fixture.Declared(t)
	proxy, through := brokertest.Proxied(t, address)
	proxy.Refuse()
	publisher := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(address)})
	fixture.DeclareBound(t, fixture.OpenChannel(t, address), l, "orders", "orders")
	require.NoError(t, publisher.Publish(testwait.Context(t), "orders", amqp.Publishing{}))
	began, got := make(chan string, 2), make(chan string, 2)
	mail := func(ctx context.Context, from string) error {
		began <- from
		return publisher.Publish(ctx, "mailer", amqp.Publishing{Body: []byte(from)})
	}
	far := fixture.Patient(through)
	far.SetupTimeout = 3 * testwait.Limit
	orders, mailer := consumerOf(t, l, fixture.Patient(address), "orders"), consumerOf(t, l, far, "mailer")
	server, listening := webServer(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "alive") })
	stop, ended := runParts(t, publisher, ladder.Server(server),
		ladder.Task(func(ctx context.Context) error { return mail(ctx, "task") }),
		orders.With(func(ctx context.Context, _ *ladder.Delivery) error { return mail(ctx, "handler") }),
		mailer.With(func(_ context.Context, d *ladder.Delivery) error { got <- string(d.Body); return nil }))

	fixture.Receive(t, orders.Ready())
	fixture.WaitForCount(t, address, "orders", 0) // the consumer has the message
	assert.Equal(t, "alive", fixture.Receive(t, fetch(t, http.DefaultClient, "http://"+fixture.Receive(t, listening))), "servers do not wait")
	assert.Empty(t, began)
	proxy.Pass()
	assert.ElementsMatch(t, []string{"task", "handler"}, []string{fixture.Receive(t, got), fixture.Receive(t, got)})
	assert.Empty(t, ended, "the end of a task stops no other part")
	stop()
	require.NoError(t, fixture.Receive(t, ended))
	assert.Zero(t, fixture.MessageCount(t, address, l.ParkingQueue()))
}

func TestRunStartsWithoutAConsumerThatIsNeverReady(t *testing.T) {
	t.Parallel()
	l, address := fixture.Small(t), brokertest.VHost(t)
	proxy, through := brokertest.Proxied(t, address)
	proxy.Refuse()
	var logged fixture.LockedBuffer
	down := brokertest.Steered(&ladder.Connection{URLs: []string{through}, SetupTimeout: time.Second, Logger: slog.New(slog.NewTextHandler(&logged, nil))})
	publisher := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(address)})
	got := make(chan string, 1)
	var handler ladder.Handler = func(_ context.Context, d *ladder.Delivery) error { got <- d.Queue; return nil }
	stop, ended := runParts(t, publisher, consumerOf(t, l, down, "down").With(handler), consumerOf(t, l, fixture.Patient(address), "up").With(handler),
		ladder.Task(func(ctx context.Context) error { return publisher.Publish(ctx, "up", amqp.Publishing{}) }))
	assert.Equal(t, "up", fixture.Receive(t, got))
	assert.Contains(t, logged.String(), `other parts start without it" queue=down`)
	stop()
	assert.NoError(t, fixture.Receive(t, ended))
}

// A handler, a request and a task are at work when the service stops. Each publishes after the one
// before has returned, and each is the last in one case.
func TestRunClosesPublishersLast(t *testing.T) {
	t.Parallel()
	for _, order := range [][]string{{"request", "task", "handler"}, {"task", "handler", "request"}, {"handler", "request", "task"}} {
		t.Run(order[2], func(t *testing.T) {
			t.Parallel()
			l, address, got := fixture.Declared(t)
			rabbit := fixture.Patient(address)
			publisher := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: rabbit})
			began, stopping, published := make(chan bool, 3), make(chan bool), make(chan error, 3)
			turns := map[string]chan bool{"request": make(chan bool, 1), "task": make(chan bool, 1), "handler": make(chan bool, 1)}
			work := func(name string) {
				began <- true
				select {
				case <-turns[name]:
					published <- publisher.Publish(t.Context(), "work", amqp.Publishing{})
				case <-t.Context().Done():
				}
			}
			server, listening := webServer(func(w http.ResponseWriter, _ *http.Request) {
				work("request")
				_, _ = io.WriteString(w, "done")
			})
			consumer := consumerOf(t, l, rabbit, "orders")
			stop, ended := runParts(t, publisher, ladder.Server(server),
				consumer.With(func(context.Context, *ladder.Delivery) error { work("handler"); return nil }),
				ladder.Task(func(ctx context.Context) error {
					context.AfterFunc(ctx, func() { close(stopping) })
					work("task")
					return ctx.Err()
				}))
			fixture.Receive(t, consumer.Ready())
			require.NoError(t, publisher.Publish(testwait.Context(t), "orders", amqp.Publishing{}))
			page := fetch(t, http.DefaultClient, "http://"+fixture.Receive(t, listening))
			for range 3 {
				fixture.Receive(t, began)
			}

			stop()
			fixture.Receive(t, stopping)
			for _, name := range order {
				assert.Empty(t, ended, "before the %s has returned", name)
				turns[name] <- true
				require.NoError(t, fixture.Receive(t, published), name)
			}
			require.NoError(t, fixture.Receive(t, ended))
			assert.Equal(t, "done", fixture.Receive(t, page))
			got.WaitFor(t, 3)
			assert.ErrorIs(t, publisher.Healthy(), ladder.ErrClosed)
		})
	}
}

func TestRunReportsAWrongPassword(t *testing.T) {
	t.Parallel()
	wrong, err := url.Parse(brokertest.VHost(t))
	require.NoError(t, err)
	wrong.User = url.UserPassword(wrong.User.Username(), "wrong")
	server, _ := webServer(nil)
	publisher := fixture.Connecting(t, fixture.Small(t), ladder.PublisherConfig{Connection: fixture.Patient(wrong.String())})
	err = ladder.Run(testwait.Context(t), ladder.Server(server), publisher, ladder.Task(func(context.Context) error {
		t.Error("the task has started")
		return nil
	}))
	assert.ErrorIs(t, err, ladder.ErrAccessRefused)
}

func TestRunStopsConsumersWhenAPartFails(t *testing.T) {
	t.Parallel()
	l, rabbit := fixture.Small(t), fixture.Patient(brokertest.VHost(t))
	consumer := consumerOf(t, l, rabbit, "orders")
	_, ended := runParts(t, consumer.With(func(context.Context, *ladder.Delivery) error { return nil }),
		ladder.Task(func(context.Context) error { return errors.Join(consumer.Healthy(), fixture.ErrTest) }))
	require.EqualError(t, fixture.Receive(t, ended), fixture.ErrTest.Error())
	assert.ErrorContains(t, consumer.Healthy(), "stopped")
}

func TestRunServesHTTPS(t *testing.T) {
	t.Parallel()
	certified := httptest.NewTLSServer(nil)
	defer certified.Close()
	server, listening := webServer(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "secret") })
	server.TLSConfig = certified.TLS.Clone()
	stop, ended := runParts(t, ladder.Server(server))
	assert.Equal(t, "secret", fixture.Receive(t, fetch(t, certified.Client(), "https://"+fixture.Receive(t, listening))))
	stop()
	assert.NoError(t, fixture.Receive(t, ended))
}

func TestRunWaitsForAServerThatItsOwnerShutsDown(t *testing.T) {
	t.Parallel()
	began, finish, closing := make(chan bool, 1), make(chan bool, 1), make(chan bool, 2)
	server, listening := webServer(func(w http.ResponseWriter, _ *http.Request) {
		began <- true
		<-finish
		_, _ = io.WriteString(w, "done")
	})
	server.RegisterOnShutdown(func() { closing <- true })
	_, ended := runParts(t, ladder.Server(server))
	page := fetch(t, http.DefaultClient, "http://"+fixture.Receive(t, listening))
	fixture.Receive(t, began)
	go func() { _ = server.Shutdown(t.Context()) }()
	fixture.Receive(t, closing)
	fixture.Receive(t, closing) // Run waits for the request, too
	assert.Empty(t, ended)
	finish <- true
	assert.Equal(t, "done", fixture.Receive(t, page))
	assert.NoError(t, fixture.Receive(t, ended))
}

func TestFaultRunStopsWithoutErrorWhileTheBrokerIsSilent(t *testing.T) {
	t.Parallel()
	l := fixture.Small(t)
	proxy, through := brokertest.Proxied(t, brokertest.VHost(t))
	stop, ended := runParts(t, fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(through)}),
		ladder.Task(func(context.Context) error {
			proxy.StallBoth()
			return nil
		}))
	defer stop()
	assert.NoError(t, fixture.Receive(t, ended))
}

func TestFaultRunEndsARequestThatHangs(t *testing.T) {
	t.Parallel()
	testserver.Slow(t)
	began := make(chan bool, 1)
	server, listening := webServer(func(_ http.ResponseWriter, r *http.Request) {
		began <- true
		<-r.Context().Done()
	})
	stop, ended := runParts(t, ladder.Server(server))
	page := fetch(t, http.DefaultClient, "http://"+fixture.Receive(t, listening))
	fixture.Receive(t, began)
	stopped := time.Now()
	stop()
	require.ErrorIs(t, fixture.Receive(t, ended), ladder.ErrShutdownTimeout)
	assert.GreaterOrEqual(t, time.Since(stopped), 20*time.Second)
	assert.Contains(t, fixture.Receive(t, page), "EOF")
}

// An errgroup ends its context with a cause, and net/http returns that cause.
func TestShutdownWithACauseUsesNoAttempt(t *testing.T) {
	t.Parallel()
	for name, runStopsFirst := range map[string]bool{"the context ends": false, "Run stops, and then the context ends": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, address := fixture.Small(t), brokertest.VHost(t)
			rabbit := fixture.ConnectionTo(address)
			publisher := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: rabbit})
			ctx, cancel := context.WithCancelCause(testwait.Context(t))
			defer cancel(nil)
			handling, began := context.WithCancel(ctx)
			defer began()
			handler := func(context.Context, *ladder.Delivery) error {
				began()
				<-ctx.Done()
				return &url.Error{Op: "Get", Err: context.Cause(ctx)}
			}
			err := ladder.Run(ctx, consumerOf(t, l, rabbit, "work").With(handler), ladder.Task(func(running context.Context) error {
				assert.NoError(t, publisher.Publish(running, "work", amqp.Publishing{}))
				<-handling.Done()
				context.AfterFunc(running, func() { cancel(http.ErrServerClosed) })
				if !runStopsFirst {
					cancel(http.ErrServerClosed)
				}
				return io.EOF
			}))
			require.ErrorIs(t, err, io.EOF)
			fixture.WaitForCount(t, address, "work", 1)
			assert.Equal(t, 1, attemptInQueue(t, l, address))
		})
	}
}
