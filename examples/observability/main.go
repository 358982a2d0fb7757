// Command observability exports the metrics of a ladder with sample traffic to Prometheus, at
// http://127.0.0.1:9464/metrics. Some of its messages fail once, some fail permanently, and some
// have a destination without a queue. Now and then its mail server is down, and the consumer holds
// back.
//
// It runs until it is interrupted. The ladder, the queues and their messages stay on the broker.
// docs/reference/metrics.md explains the metrics.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	amqp "github.com/rabbitmq/amqp091-go"
	"go.opentelemetry.io/otel"
	otelprometheus "go.opentelemetry.io/otel/exporters/prometheus"
	"go.opentelemetry.io/otel/exporters/stdout/stdouttrace"
	"go.opentelemetry.io/otel/propagation"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ladderotel"
	"github.com/rabbitladder/ladder/ops"
)

func main() {
	s := service{
		url:           cmp.Or(os.Getenv("LADDER_AMQP_URL"), "amqp://guest:guest@127.0.0.1:5672/"),
		managementURL: os.Getenv("LADDER_MANAGEMENT_URL"),
		traces:        io.Discard,
	}
	listen := flag.String("listen", "127.0.0.1:9464", "address that serves /metrics")
	flag.DurationVar(&s.every, "every", 50*time.Millisecond, "interval between two messages")
	flag.DurationVar(&s.delay, "delay", 20*time.Second, "average delay of a message")
	traces := flag.Bool("traces", false, "write spans to standard output")
	flag.Parse()
	if *traces {
		s.traces = os.Stdout
	}
	if err := s.listen(*listen); err != nil {
		log.Fatal(err)
	}
}

// A service sends reminders with random delays.
type service struct {
	url, managementURL string
	every              time.Duration // interval between two messages
	delay              time.Duration // average delay of a message
	traces             io.Writer     // receives the spans
}

// listen runs the service until the program is interrupted.
func (s *service) listen(address string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
	if err != nil {
		return err
	}
	log.Printf("http://%s/metrics", listener.Addr())
	return s.run(ctx, listener)
}

// measure sets the global MeterProvider, and returns a handler that serves its metrics to
// Prometheus.
func measure() (http.Handler, error) {
	registry := prometheus.NewRegistry()
	exporter, err := otelprometheus.New(otelprometheus.WithRegisterer(registry))
	if err != nil {
		return nil, err
	}
	otel.SetMeterProvider(sdkmetric.NewMeterProvider(sdkmetric.WithReader(exporter)))
	return promhttp.HandlerFor(registry, promhttp.HandlerOpts{}), nil // for /metrics
}

// run runs the service until ctx ends.
func (s *service) run(ctx context.Context, listener net.Listener) (err error) {
	metrics, err := measure()
	if err != nil {
		return err
	}
	tracing, err := trace(s.traces)
	if err != nil {
		return err
	}
	server := &http.Server{Handler: metrics, ReadHeaderTimeout: 10 * time.Second}
	go server.Serve(listener) //nolint:errcheck // it ends with Close
	closing := func(end func(context.Context) error) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		err = errors.Join(err, end(ctx))
	}
	defer closing(tracing.Shutdown)
	defer closing(func(context.Context) error { return server.Close() })

	l, err := ladder.New(ladder.Config{Name: "reminders", Unit: 100 * time.Millisecond, Levels: 12, Journal: true}) // delays up to 7 minutes
	if err != nil {
		return err
	}

	// docs: begin
	telemetry, err := ladderotel.New(l, ladderotel.Config{})
	if err != nil {
		return err
	}
	rabbit := &ladder.Connection{URLs: []string{s.url}, Observer: telemetry}
	// docs: end
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	if err != nil {
		return err
	}
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection:   rabbit,
		Queue:        "reminders",
		Destinations: []string{"reminder.due"},
		Retry:        ladder.FixedSteps{time.Second, 5 * time.Second},
	})
	if err != nil {
		return err
	}
	handler := telemetry.Middleware(s.remind) // the middleware is for traces
	defer closing(publisher.Close)

	operator, err := ops.New(ops.Config{Ladder: l, Connection: rabbit, ManagementURL: s.managementURL})
	if err != nil {
		return err
	}
	defer operator.Close()
	inspection, err := ladderotel.RegisterInspection(operator, ladderotel.InspectionConfig{Logger: slog.Default()})
	if err != nil {
		return err
	}
	defer closing(func(context.Context) error { return inspection.Close() })

	ended := make(chan error, 1)
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		ended <- consumer.Run(ctx, handler)
		cancel()
	}()
	s.publish(ctx, publisher)
	return <-ended
}

// trace sets the global TracerProvider, which writes spans to an io.Writer.
func trace(to io.Writer) (*sdktrace.TracerProvider, error) {
	exporter, err := stdouttrace.New(stdouttrace.WithWriter(to)) // or one for where your traces go
	if err != nil {
		return nil, err
	}
	provider := sdktrace.NewTracerProvider(sdktrace.WithBatcher(exporter))
	otel.SetTracerProvider(provider)
	otel.SetTextMapPropagator(propagation.NewCompositeTextMapPropagator(
		propagation.TraceContext{}, // links each attempt to its publish
		propagation.Baggage{},      // passes the publisher's baggage on to the handler
	))
	return provider, nil
}

// Types of messages, which decide whether their handler fails.
const (
	flaky  = "flaky"  // the first attempt fails
	broken = "broken" // all attempts fail
)

// mailIsDown simulates outages. Each lasts as long as the average delay, and with the default one
// they are five minutes apart.
func (s *service) mailIsDown() bool {
	now := time.Now()
	return now.Sub(now.Truncate(15*s.delay)) < s.delay
}

func (s *service) remind(_ context.Context, d *ladder.Delivery) error {
	switch {
	case s.mailIsDown():
		return ladder.UnavailableFor(errors.New("the mail server is down"), time.Second)
	case d.Type == flaky && d.Attempt == 1:
		return errors.New("the mailbox is busy")
	case d.Type == broken:
		return ladder.Permanent(errors.New("the address has no @"))
	}
	return nil
}

// publish publishes reminders until ctx ends.
func (s *service) publish(ctx context.Context, publisher *ladder.Publisher) {
	for n := 1; ctx.Err() == nil; n++ {
		destination := "reminder.due"
		message := amqp.Publishing{Body: fmt.Appendf(nil, "reminder %d", n)}
		delay := min(time.Duration(rand.ExpFloat64()*float64(s.delay)), 5*time.Minute) // most are short, some are long
		switch {
		case n%20 == 0:
			message.Type = flaky
		case n%101 == 0:
			message.Type = broken
		case n%203 == 0:
			destination = "remainder.due" // no queue is bound to it: the message is parked when it is due
		case n%307 == 0:
			delay = time.Hour // longer than the ladder's horizon: the publish fails
		}
		if err := publisher.PublishDelayed(ctx, destination, delay, message); err != nil && ctx.Err() == nil {
			log.Print(err)
		}
		select {
		case <-time.After(s.every):
		case <-ctx.Done():
		}
	}
}
