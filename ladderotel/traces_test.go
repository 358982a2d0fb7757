package ladderotel_test

import (
	"context"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/baggage"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ladderotel"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/ops"
)

// ended waits until n spans have ended, and returns them by the first word of their names.
func (o *telemetry) ended(t *testing.T, n int) map[string]tracetest.SpanStubs {
	t.Helper()
	require.Eventually(t, func() bool { return len(o.spans.GetSpans()) >= n }, 2*testwait.Limit, 10*time.Millisecond)
	spans := o.spans.GetSpans()
	require.Len(t, spans, n)
	byName := map[string]tracetest.SpanStubs{}
	for _, span := range spans {
		kind, _, _ := strings.Cut(span.Name, " ")
		byName[kind] = append(byName[kind], span)
	}
	return byName
}

// attributesOf returns a span's attributes as text.
func attributesOf(span tracetest.SpanStub) map[string]string {
	all := map[string]string{}
	for _, kv := range span.Attributes {
		all[string(kv.Key)] = kv.Value.String()
	}
	return all
}

// requireLinked checks that an attempt is in a new trace, with one link to the publish.
func requireLinked(t *testing.T, attempt, publish tracetest.SpanStub) {
	t.Helper()
	require.Equal(t, trace.SpanKindConsumer, attempt.SpanKind)
	require.False(t, attempt.Parent.IsValid())
	require.NotEqual(t, publish.SpanContext.TraceID(), attempt.SpanContext.TraceID())
	require.Len(t, attempt.Links, 1)
	require.Equal(t, publish.SpanContext.TraceID(), attempt.Links[0].SpanContext.TraceID())
	require.Equal(t, publish.SpanContext.SpanID(), attempt.Links[0].SpanContext.SpanID())
}

func TestTraceAcrossADelay(t *testing.T) {
	t.Parallel()
	l, url := newLadder(t, ladder.Config{Name: "traced", Unit: 10 * time.Millisecond, Levels: 8}), brokertest.VHost(t)
	o := newTelemetry(t, l)
	p := newPublisher(t, l, ladder.PublisherConfig{Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: o})})
	inHandler := make(chan context.Context, 1)
	run(t, l, ladder.ConsumerConfig{Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: o}), Queue: "mailer", Destinations: []string{"email.delivery"}},
		o.Middleware(func(ctx context.Context, _ *ladder.Delivery) error { inHandler <- ctx; return nil }))
	member, err := baggage.NewMember("tenant", "42")
	require.NoError(t, err)
	bag, err := baggage.New(member)
	require.NoError(t, err)
	ctx, request := o.tracer.Tracer("test").Start(baggage.ContextWithBaggage(testwait.Context(t), bag), "request")
	require.NoError(t, p.PublishDelayed(ctx, "email.delivery", 1270*time.Millisecond, amqp.Publishing{MessageId: "m", Body: []byte("body")}))
	request.End()

	spans := o.ended(t, 3)
	publish, process := spans["publish"][0], spans["process"][0]
	assert.Equal(t, "publish traced.8x10ms", publish.Name)
	assert.Equal(t, trace.SpanKindProducer, publish.SpanKind)
	assert.Equal(t, request.SpanContext().SpanID(), publish.Parent.SpanID())
	assert.Empty(t, publish.Links)
	assert.Equal(t, codes.Unset, publish.Status.Code)
	attributes := attributesOf(publish)
	assert.NotEmpty(t, attributes["ladder.not_before"])
	assert.NotEmpty(t, attributes["ladder.hops"])
	for _, key := range []string{"ladder.not_before", "ladder.hops", "ladder.level"} { // the latter two depend on the remaining delay
		assert.Contains(t, attributes, key)
		delete(attributes, key)
	}
	assert.Equal(t, map[string]string{
		"messaging.system": "rabbitmq", "messaging.operation.name": "publish", "messaging.operation.type": "send",
		"messaging.destination.name": "email.delivery", "messaging.message.id": "m", "messaging.message.body.size": "4",
		"ladder": "traced.8x10ms", "ladder.destination": "email.delivery", "ladder.attempts": "1",
	}, attributes)

	assert.Equal(t, "process mailer", process.Name)
	requireLinked(t, process, publish)
	assert.Equal(t, codes.Unset, process.Status.Code)
	assert.GreaterOrEqual(t, process.StartTime.Sub(publish.StartTime), 1270*time.Millisecond-time.Millisecond)
	attributes = attributesOf(process)
	assert.Contains(t, attributes, "ladder.lateness")
	delete(attributes, "ladder.lateness")
	assert.Equal(t, map[string]string{
		"messaging.system": "rabbitmq", "messaging.operation.name": "process", "messaging.operation.type": "process",
		"messaging.destination.name": "mailer", "messaging.message.id": "m", "messaging.message.body.size": "4",
		"ladder": "traced.8x10ms", "ladder.destination": "email.delivery", "ladder.attempt": "1",
	}, attributes)

	handling := <-inHandler
	assert.Equal(t, process.SpanContext.SpanID(), trace.SpanContextFromContext(handling).SpanID())
	assert.Equal(t, "42", baggage.FromContext(handling).Member("tenant").Value())
}

// TestTraceAcrossRetries shows that all attempts link to the same publish, even after a replay from
// the failed queue.
func TestTraceAcrossRetries(t *testing.T) {
	t.Parallel()
	l, url := newLadder(t, ladder.Config{Name: "traced", Unit: 10 * time.Millisecond, Levels: 8}), brokertest.VHost(t)
	o := newTelemetry(t, l)
	p := newPublisher(t, l, ladder.PublisherConfig{Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: o})})
	var calls atomic.Int32
	run(t, l, ladder.ConsumerConfig{
		Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: o}), Queue: "mailer", Destinations: []string{"email.delivery"},
		Retry: ladder.FixedSteps{30 * time.Millisecond, 0, 70 * time.Millisecond},
	}, o.Middleware(func(context.Context, *ladder.Delivery) error {
		if calls.Add(1) <= 4 {
			return errTest
		}
		return nil
	}))
	require.NoError(t, p.PublishBatch(testwait.Context(t), []ladder.Message{{Destination: "email.delivery", Delay: 50 * time.Millisecond, Publishing: amqp.Publishing{MessageId: "m"}}}))

	spans := o.ended(t, 5)
	publish := spans["publish"][0]
	require.Len(t, spans["process"], 4)
	for i, attempt := range spans["process"] {
		requireLinked(t, attempt, publish)
		attributes := attributesOf(attempt)
		assert.Equal(t, strconv.Itoa(i+1), attributes["ladder.attempt"])
		assert.Equal(t, "email.delivery", attributes["ladder.destination"])
		assert.Equal(t, "error", attributes["error.type"])
		assert.Equal(t, codes.Error, attempt.Status.Code)
		assert.Equal(t, errTest.Error(), attempt.Status.Description)
	}

	operator, err := ops.New(ops.Config{Ladder: l, Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}}), AllowUnseenPolicies: true})
	require.NoError(t, err)
	t.Cleanup(operator.Close)
	o.until(t, func(s series) bool {
		return s["messaging.client.consumed.messages{ladder.outcome=failed,messaging.destination.name=mailer}"].value == 1
	})
	result, err := operator.ReplayFailed(testwait.Context(t), "mailer", nil)
	require.NoError(t, err)
	require.Equal(t, ops.Result{Done: 1, Unseen: result.Unseen}, result)
	spans = o.ended(t, 6)
	requireLinked(t, spans["process"][4], publish)
	assert.Equal(t, "1", attributesOf(spans["process"][4])["ladder.attempt"])
}

// TestTracesOfWhatGoesWrong needs no broker.
func TestTracesOfWhatGoesWrong(t *testing.T) {
	t.Parallel()
	l := newLadder(t, ladder.Config{})
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
		o := newTelemetry(t, l)
		b.Consume(ladder.ConsumerConfig{Queue: "work", Destinations: []string{"work"}, Connection: &ladder.Connection{Observer: o}, Retry: ladder.NoRetry{}, HandlerTimeout: time.Second},
			o.Middleware(func(ctx context.Context, d *ladder.Delivery) error {
				switch d.MessageId {
				case "panic":
					panic("a handler's panic")
				case "timeout":
					<-ctx.Done()
					return context.Cause(ctx)
				case "down":
					return ladder.Unavailable(context.DeadlineExceeded)
				case "nil":
					var none *broken
					return none
				case "nack":
					return d.Nack(false, true)
				case "later":
					if time.Since(d.NotBefore.Truncate(time.Hour)) < time.Minute {
						return ladder.RetryAfter(2 * time.Minute)
					}
				}
				return nil
			}))
		p := b.PublisherWith(ladder.PublisherConfig{Connection: &ladder.Connection{Observer: o}})
		for _, id := range []string{"panic", "timeout", "down", "nil", "nack", "later", "good"} {
			require.NoError(t, p.PublishDelayed(t.Context(), "work", time.Second, amqp.Publishing{MessageId: id}))
		}
		time.Sleep(time.Minute)
		err := p.PublishDelayed(t.Context(), "work", time.Second, amqp.Publishing{MessageId: "refused", Expiration: "1"})
		require.Error(t, err)
		require.Error(t, p.PublishDelayed(t.Context(), "work", time.Second, amqp.Publishing{Headers: amqp.Table{"bad": struct{}{}}}))
		b.Drain()
		types := map[string]string{}
		for _, span := range o.spans.GetSpans() {
			attributes := attributesOf(span)
			kind, failed := attributes["error.type"]
			assert.Equal(t, failed, span.Status.Code == codes.Error, span.Name)
			operation, _, _ := strings.Cut(span.Name, " ")
			types[operation+" "+attributes["messaging.message.id"]] = kind
			if operation == "process" {
				assert.Len(t, span.Links, 1)
			}
		}
		assert.Equal(t, map[string]string{
			"publish panic": "", "publish timeout": "", "publish nil": "", "publish later": "", "publish good": "", "publish refused": "invalid", "publish ": "invalid",
			"process panic": "panic", "process timeout": "timeout", "process nil": "error", "process later": "", "process good": "",
			"publish down": "", "process down": "unavailable", "publish nack": "", "process nack": "error",
		}, types)
	})
}

// A broken error has methods that panic, like those of a nil pointer.
type broken struct{ text string }

func (b *broken) Error() string { return b.text }
func (b *broken) Unwrap() error { return error(&broken{b.text}) }

// TestGlobals shows that an Observer works without providers.
func TestGlobals(t *testing.T) {
	t.Parallel()
	l := newLadder(t, ladder.Config{})
	o, err := ladderotel.New(l, ladderotel.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
		handled := 0
		b.Consume(ladder.ConsumerConfig{Queue: "work", Destinations: []string{"work"}, Connection: &ladder.Connection{Observer: o}},
			o.Middleware(func(_ context.Context, d *ladder.Delivery) error {
				handled++
				assert.NotContains(t, d.Headers, "traceparent")
				return nil
			}))
		require.NoError(t, b.PublisherWith(ladder.PublisherConfig{Connection: &ladder.Connection{Observer: o}}).PublishDelayed(t.Context(), "work", time.Second, amqp.Publishing{}))
		b.Drain()
		assert.Equal(t, 1, handled)
	})
	_, err = ladderotel.New(nil, ladderotel.Config{})
	require.ErrorIs(t, err, ladder.ErrInvalidConfig)
}

// docs: begin

// traceHeaders returns the Headers for a timer that continues the trace of ctx.
func traceHeaders(ctx context.Context) map[string]string {
	headers := propagation.MapCarrier{}
	otel.GetTextMapPropagator().Inject(ctx, headers)
	return headers
}

// docs: end

// A relay publishes a timer's headers, but with its own context.
func TestTraceContinuesFromHeaders(t *testing.T) { //nolint:paralleltest // it sets the global propagator
	otel.SetTextMapPropagator(propagation.NewCompositeTextMapPropagator(propagation.TraceContext{}, propagation.Baggage{}))
	defer otel.SetTextMapPropagator(propagation.NewCompositeTextMapPropagator())
	o := newTelemetry(t, newLadder(t, ladder.Config{}))
	with := func(member string) context.Context {
		bag, err := baggage.Parse(member)
		require.NoError(t, err)
		return baggage.ContextWithBaggage(t.Context(), bag)
	}
	stored, request := o.tracer.Tracer("test").Start(with("tenant=7"), "request")
	defer request.End()
	send := func(ctx context.Context) (tracetest.SpanStub, amqp.Table) {
		o.spans.Reset()
		headers := amqp.Table{}
		for name, value := range traceHeaders(stored) {
			headers[name] = value
		}
		o.Published(o.Publishing(ctx, ladder.OutgoingMessage{Headers: headers}), ladder.PublishEvent{})
		return o.ended(t, 1)["publish"][0], headers
	}

	publish, headers := send(t.Context())
	assert.Equal(t, request.SpanContext().SpanID(), publish.Parent.SpanID())
	assert.Equal(t, amqp.Table{
		"traceparent": "00-" + request.SpanContext().TraceID().String() + "-" + publish.SpanContext.SpanID().String() + "-01", "baggage": "tenant=7",
	}, headers)
	_, headers = send(with("tenant=8"))
	assert.Equal(t, "tenant=8", headers["baggage"])

	running, program := o.tracer.Tracer("test").Start(t.Context(), "program")
	defer program.End()
	publish, _ = send(running)
	assert.Equal(t, program.SpanContext().SpanID(), publish.Parent.SpanID())
	require.Len(t, publish.Links, 1)
	assert.Equal(t, request.SpanContext().SpanID(), publish.Links[0].SpanContext.SpanID())
}
