package ladderotel_test

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ladderotel"
	"github.com/rabbitladder/ladder/laddertest"
)

// docs: begin

// followLinks decides about an attempt as if its publish were its parent.
type followLinks struct{ sdktrace.Sampler }

func (s followLinks) ShouldSample(p sdktrace.SamplingParameters) sdktrace.SamplingResult {
	hasParent := trace.SpanContextFromContext(p.ParentContext).IsValid()
	if !hasParent && len(p.Links) > 0 {
		p.ParentContext = trace.ContextWithRemoteSpanContext(p.ParentContext, p.Links[0].SpanContext)
	}
	return s.Sampler.ShouldSample(p)
}

var sampler = followLinks{sdktrace.ParentBased(sdktrace.TraceIDRatioBased(0.1))}

// docs: end

// sampledMessages is large enough that chance never records none or all of them.
const sampledMessages = 400

// recorded publishes messages as part of the caller's trace, if it has one, and fails the first
// attempt of each. It returns the number of recorded attempts for each recorded publish, and the
// number of recorded attempts whose publish is missing.
func recorded(t *testing.T, sampler sdktrace.Sampler, caller trace.SpanContext) (attempts []int, orphans int) {
	t.Helper()
	spans := tracetest.NewSpanRecorder()
	provider := sdktrace.NewTracerProvider(sdktrace.WithSampler(sampler), sdktrace.WithSpanProcessor(spans))
	l := newLadder(t, ladder.Config{})
	observer, err := ladderotel.New(l, ladderotel.Config{TracerProvider: provider, Propagator: propagation.TraceContext{}})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		rabbit := &ladder.Connection{Observer: observer, Logger: slog.New(slog.DiscardHandler)}
		config := ladder.ConsumerConfig{Connection: rabbit, Queue: "mailer", Destinations: []string{"mail"}}
		b.Consume(config, observer.Middleware(func(_ context.Context, d *ladder.Delivery) error {
			if d.Attempt == 1 {
				return errTest
			}
			return nil
		}))
		publisher := b.PublisherWith(ladder.PublisherConfig{Connection: rabbit})
		request := trace.ContextWithRemoteSpanContext(t.Context(), caller)
		for range sampledMessages {
			require.NoError(t, publisher.PublishDelayed(request, "mail", time.Hour, amqp.Publishing{}))
		}
		b.Drain()
	})

	byPublish := map[trace.SpanID]int{}
	for _, span := range spans.Ended() { // the publishes come first
		if span.SpanKind() == trace.SpanKindProducer {
			byPublish[span.SpanContext().SpanID()] = 0
			continue
		}
		publish := span.Links()[0].SpanContext
		require.NotEqual(t, publish.TraceID(), span.SpanContext().TraceID(), "an attempt begins its own trace")
		if _, found := byPublish[publish.SpanID()]; found {
			byPublish[publish.SpanID()]++
		} else {
			orphans++
		}
	}
	return slices.Collect(maps.Values(byPublish)), orphans
}

func TestAnAttemptIsRecordedIfItsPublishIs(t *testing.T) {
	t.Parallel()
	attempts, orphans := recorded(t, sampler, trace.SpanContext{})
	assert.Equal(t, []int{2}, slices.Compact(slices.Clone(attempts)))
	assert.Less(t, len(attempts), sampledMessages/2)
	assert.Zero(t, orphans)
}

func TestAttemptsFollowTheDecisionOfAGateway(t *testing.T) {
	t.Parallel()
	chosen := trace.NewSpanContext(trace.SpanContextConfig{
		TraceID:    trace.TraceID{1},
		SpanID:     trace.SpanID{1},
		TraceFlags: trace.FlagsSampled,
	})
	onlyIfChosen := followLinks{sdktrace.ParentBased(sdktrace.NeverSample())}
	attempts, _ := recorded(t, onlyIfChosen, chosen)
	assert.Equal(t, slices.Repeat([]int{2}, sampledMessages), attempts)
}

func TestASpanWithAParentDoesNotFollowItsLink(t *testing.T) {
	t.Parallel()
	unrecorded := trace.NewSpanContext(trace.SpanContextConfig{TraceID: trace.TraceID{2}, SpanID: trace.SpanID{2}})
	result := sampler.ShouldSample(sdktrace.SamplingParameters{
		ParentContext: trace.ContextWithSpanContext(t.Context(), unrecorded.WithTraceFlags(trace.FlagsSampled)),
		Links:         []trace.Link{{SpanContext: unrecorded}},
	})
	assert.Equal(t, sdktrace.RecordAndSample, result.Decision)
}

// If this test fails, the guide no longer needs its sampler.
func TestOpenTelemetrysSamplersIgnoreLinks(t *testing.T) {
	t.Parallel()
	attempts, orphans := recorded(t, sampler.Sampler, trace.SpanContext{})
	assert.Contains(t, attempts, 0)
	assert.Positive(t, orphans)
}
