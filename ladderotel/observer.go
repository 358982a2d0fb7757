package ladderotel

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/wire"
)

const (
	instrumentationScope = "github.com/rabbitladder/ladder/ladderotel"
	schemaURL            = "https://opentelemetry.io/schemas/1.44.0"
)

// Attribute keys. The first block is from OpenTelemetry's semantic conventions.
const (
	keySystem        = attribute.Key("messaging.system")
	keyOperationName = attribute.Key("messaging.operation.name")
	keyOperationType = attribute.Key("messaging.operation.type")
	keyDestination   = attribute.Key("messaging.destination.name")
	keyRoutingKey    = attribute.Key("messaging.rabbitmq.destination.routing_key")
	keyMessageID     = attribute.Key("messaging.message.id")
	keyBodySize      = attribute.Key("messaging.message.body.size")
	keyErrorType     = attribute.Key("error.type")

	keyLadder            = attribute.Key("ladder")
	keyLevel             = attribute.Key("ladder.level")
	keyOutcome           = attribute.Key("ladder.outcome")
	keySeverity          = attribute.Key("ladder.severity")
	keyCode              = attribute.Key("ladder.code")
	keyHeld              = attribute.Key("ladder.held")
	keyPostponed         = attribute.Key("ladder.postponed")
	keyCustomer          = attribute.Key("ladder.key")
	keyHops              = attribute.Key("ladder.hops")
	keyAttempts          = attribute.Key("ladder.attempts")
	keyAttempt           = attribute.Key("ladder.attempt")
	keyLateness          = attribute.Key("ladder.lateness")
	keyNotBefore         = attribute.Key("ladder.not_before")
	keyLadderDestination = attribute.Key("ladder.destination")
)

// Config configures an [Observer]. Its zero value is fine.
type Config struct {
	// MeterProvider receives the metrics. Defaults to the global one of package otel.
	MeterProvider metric.MeterProvider
	// TracerProvider receives the spans. Defaults to the global one of package otel.
	TracerProvider trace.TracerProvider
	// Propagator writes trace contexts to message headers and reads them back. Defaults to the
	// global propagator of package otel. If you use the default, call otel.SetTextMapPropagator, or
	// the spans of handlers will have no link to the publish.
	Propagator propagation.TextMapPropagator
	// Attributes are added to all metrics and spans. Use them to distinguish ladders of the same
	// name in several virtual hosts or on several brokers: attribute.String("vhost", "shop").
	// Defaults to none.
	Attributes []attribute.KeyValue
}

// An Observer exports metrics and traces of a ladder's publishers and consumers, and of relays of
// package timer. It is safe for concurrent use. It never blocks, unless a provider does.
type Observer struct {
	ladder         *ladder.Ladder
	tracer         trace.Tracer
	propagator     propagation.TextMapPropagator
	baseAttributes []attribute.KeyValue

	sent             metric.Int64Counter
	publishDuration  metric.Float64Histogram
	hops             metric.Int64Histogram
	resent           metric.Int64Counter
	consumed         metric.Int64Counter
	handlerDuration  metric.Float64Histogram
	lateness         metric.Float64Histogram
	connections      metric.Int64UpDownCounter
	connectionLosses metric.Int64Counter
	blocked          metric.Int64UpDownCounter
	timers           timerMetrics

	holdingBack  metric.Int64UpDownCounter
	heldKeys     metric.Int64UpDownCounter
	limits       limitMetrics
	droppedNotes metric.Int64Counter
}

var (
	_ ladder.Observer         = (*Observer)(nil)
	_ ladder.HoldBackObserver = (*Observer)(nil)
	_ ladder.KeyObserver      = (*Observer)(nil)
	_ ladder.LimitObserver    = (*Observer)(nil)
	_ ladder.JournalObserver  = (*Observer)(nil)
)

// Bucket bounds of histograms. They go beyond the 5 ms to 10 s that OpenTelemetry suggests for
// durations, because a local broker confirms faster, and a publish or a handler can take longer.
var (
	operationBounds = []float64{0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10, 30, 60}
	processBounds   = []float64{0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10, 30, 60, 300, 1800}
	latenessBounds  = []float64{0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 900, 3600}
	hopBounds       = []float64{0, 1, 2, 3, 4, 5, 6, 8, 10, 12, 16, 20, 24, 32, 48, 63}
)

// New returns an Observer for a ladder's publishers and consumers. If l is nil, the error wraps
// [ladder.ErrInvalidConfig]. Any other error comes from the MeterProvider.
func New(l *ladder.Ladder, config Config) (*Observer, error) {
	if l == nil {
		return nil, errNoLadder
	}
	if config.MeterProvider == nil {
		config.MeterProvider = otel.GetMeterProvider()
	}
	if config.TracerProvider == nil {
		config.TracerProvider = otel.GetTracerProvider()
	}
	if config.Propagator == nil {
		config.Propagator = otel.GetTextMapPropagator()
	}
	o := &Observer{
		ladder:         l,
		tracer:         config.TracerProvider.Tracer(instrumentationScope, trace.WithSchemaURL(schemaURL)),
		propagator:     config.Propagator,
		baseAttributes: newBaseAttributes(l, config.Attributes),
	}
	m := &instrumentFactory{meter: newMeter(config.MeterProvider)}
	o.sent = m.counter("messaging.client.sent.messages", "{message}", "Published messages, confirmed or failed.")
	o.publishDuration = m.histogram("messaging.client.operation.duration", "Time from the call of a publish to its outcome.", operationBounds)
	o.hops = m.intHistogram("ladder.publish.hops", "{hop}", "Queues on the way of a confirmed message.", hopBounds)
	o.resent = m.counter("ladder.publish.resent", "{message}", "Attempts to publish beyond the first.")
	o.consumed = m.counter("messaging.client.consumed.messages", "{message}", "Received messages by outcome.")
	o.handlerDuration = m.histogram("messaging.process.duration", "Duration of handlers.", processBounds)
	o.lateness = m.histogram("ladder.lateness", "Time from when a message was due to its first attempt.", latenessBounds)
	o.holdingBack = m.upDown("ladder.holding_back", "{consumer}", "Consumers that hold back because a dependency is unavailable.")
	o.heldKeys = m.upDown("ladder.held_keys", "{key}", "Keys that consumers hold back because they are unavailable.")
	o.droppedNotes = m.counter("ladder.journal.dropped", "{note}", "Notes that consumers have given up because the journal did not take them.")
	o.connections = m.upDown("ladder.connections", "{connection}", "Connections that are up.")
	o.connectionLosses = m.counter("ladder.connection.losses", "{connection}", "Connections that were lost.")
	o.blocked = m.upDown("ladder.blocked", "{connection}", "Connections that the broker blocks.")
	if err := o.limits.register(m, o.baseAttributes); err != nil {
		return o, err
	}
	return o, o.timers.register(m, o.baseAttributes)
}

var errNoLadder = fmt.Errorf("%w: the ladder is nil", ladder.ErrInvalidConfig)

func newMeter(provider metric.MeterProvider) metric.Meter {
	return provider.Meter(instrumentationScope, metric.WithSchemaURL(schemaURL))
}

func newBaseAttributes(l *ladder.Ladder, more []attribute.KeyValue) []attribute.KeyValue {
	return append([]attribute.KeyValue{keySystem.String("rabbitmq"), keyLadder.String(l.String())}, more...)
}

func (o *Observer) withAttributes(attributes ...attribute.KeyValue) metric.MeasurementOption {
	return attributeOption(o.baseAttributes, attributes)
}

// attributeOption joins the attributes in a new slice, because NewSet sorts its argument in place.
func attributeOption(baseAttributes, more []attribute.KeyValue) metric.MeasurementOption {
	return metric.WithAttributeSet(attribute.NewSet(slices.Concat(baseAttributes, more)...))
}

type instrumentFactory struct {
	meter metric.Meter
	err   error
}

func (m *instrumentFactory) counter(name, unit, description string) metric.Int64Counter {
	c, err := m.meter.Int64Counter(name, metric.WithUnit(unit), metric.WithDescription(description))
	m.err = errors.Join(m.err, err)
	return c
}

func (m *instrumentFactory) upDown(name, unit, description string) metric.Int64UpDownCounter {
	c, err := m.meter.Int64UpDownCounter(name, metric.WithUnit(unit), metric.WithDescription(description))
	m.err = errors.Join(m.err, err)
	return c
}

func (m *instrumentFactory) histogram(name, description string, bounds []float64) metric.Float64Histogram {
	h, err := m.meter.Float64Histogram(name, metric.WithUnit("s"), metric.WithDescription(description), metric.WithExplicitBucketBoundaries(bounds...))
	m.err = errors.Join(m.err, err)
	return h
}

func (m *instrumentFactory) intHistogram(name, unit, description string, bounds []float64) metric.Int64Histogram {
	h, err := m.meter.Int64Histogram(name, metric.WithUnit(unit), metric.WithDescription(description), metric.WithExplicitBucketBoundaries(bounds...))
	m.err = errors.Join(m.err, err)
	return h
}

func (m *instrumentFactory) gauge(name, unit, description string) metric.Int64ObservableGauge {
	g, err := m.meter.Int64ObservableGauge(name, metric.WithUnit(unit), metric.WithDescription(description))
	m.err = errors.Join(m.err, err)
	return g
}

func (m *instrumentFactory) secondsGauge(name, description string) metric.Float64ObservableGauge {
	g, err := m.meter.Float64ObservableGauge(name, metric.WithUnit("s"), metric.WithDescription(description))
	m.err = errors.Join(m.err, err)
	return g
}

// headerCarrier adapts a message's headers to a propagation.TextMapCarrier.
type headerCarrier map[string]any

func (h headerCarrier) Get(key string) string {
	value, _ := h[key].(string)
	return value
}

func (h headerCarrier) Set(key, value string) { h[key] = value }

func (h headerCarrier) Keys() []string { return slices.Collect(maps.Keys(h)) }

type publishSpanKey struct{}

// Publishing starts the span of a publish, and writes the span's context to the message's headers.
// The parent is the span in ctx. The headers may already name a span, for example if the message
// comes from a timer. That earlier span is the parent if ctx has no span. If ctx has a span of a
// different trace, the new span only links to the earlier span.
func (o *Observer) Publishing(ctx context.Context, m ladder.OutgoingMessage) context.Context {
	var links []trace.Link
	current := trace.SpanContextFromContext(ctx)
	extracted := o.propagator.Extract(ctx, headerCarrier(m.Headers))
	stored := trace.SpanContextFromContext(extracted)
	switch {
	case !stored.IsValid():
	case !current.IsValid():
		ctx = trace.ContextWithRemoteSpanContext(ctx, stored)
	case stored.TraceID() != current.TraceID():
		links = append(links, trace.Link{SpanContext: stored})
	}
	notBefore := m.NotBefore.UTC().Format(time.RFC3339Nano)
	attributes := trace.WithAttributes(keyBodySize.Int(m.BodyBytes), keyNotBefore.String(notBefore))
	spanned, span := o.startPublishSpan(ctx, m.Exchange, m.Destination, m.MessageID, trace.WithLinks(links...), attributes)
	o.propagator.Inject(spanned, headerCarrier(m.Headers))
	return context.WithValue(spanned, publishSpanKey{}, span)
}

func (o *Observer) startPublishSpan(ctx context.Context, exchange, destination, id string, options ...trace.SpanStartOption) (context.Context, trace.Span) {
	options = append(options, trace.WithSpanKind(trace.SpanKindProducer), trace.WithAttributes(o.baseAttributes...), trace.WithAttributes(
		keyOperationName.String("publish"), keyOperationType.String("send"),
		keyDestination.String(cmp.Or(exchange, destination)), keyLadderDestination.String(destination),
	))
	if exchange != "" && destination != "" {
		options = append(options, trace.WithAttributes(keyRoutingKey.String(destination)))
	}
	if id != "" {
		options = append(options, trace.WithAttributes(keyMessageID.String(id)))
	}
	return o.tracer.Start(ctx, "publish "+o.ladder.String(), options...)
}

// Published records a publish and ends its span.
func (o *Observer) Published(ctx context.Context, e ladder.PublishEvent) {
	span, ok := ctx.Value(publishSpanKey{}).(trace.Span)
	if !ok {
		// The Publishing method has not started a span, for example for an invalid message.
		start := time.Now().Add(-e.Duration)
		_, span = o.startPublishSpan(ctx, e.Exchange, e.Destination, e.MessageID, trace.WithTimestamp(start))
	}
	defer span.End()
	span.SetAttributes(keyLevel.Int(e.Level), keyHops.Int(e.Hops), keyAttempts.Int(e.Attempts))
	operation := []attribute.KeyValue{keyOperationName.String("publish")}
	if e.Err != nil {
		failed := keyErrorType.String(publishErrorType(e.Err))
		operation = append(operation, failed)
		span.SetAttributes(failed)
		span.SetStatus(codes.Error, e.Err.Error())
	}
	o.publishDuration.Record(ctx, e.Duration.Seconds(), o.withAttributes(operation...))
	if e.Held { // omit the attribute if false, so that other publishes keep their existing time series
		operation = append(operation, keyHeld.Bool(true))
		span.SetAttributes(keyHeld.Bool(true))
	}
	o.sent.Add(ctx, 1, o.withAttributes(append(operation, keyLevel.Int(e.Level))...))
	if e.Err == nil {
		o.hops.Record(ctx, int64(e.Hops), o.withAttributes())
	}
	o.resent.Add(ctx, int64(max(e.Attempts-1, 0)), o.withAttributes())
}

// publishErrorType returns the error.type of a failed publish. The first match in the list wins.
func publishErrorType(err error) string {
	for _, known := range []struct {
		is   error
		kind string
	}{
		{ladder.ErrOutcomeUnknown, "unknown"},
		{ladder.ErrInvalidMessage, "invalid"},
		{ladder.ErrMessageTooLarge, "invalid"},
		{ladder.ErrInvalidDestination, "invalid"},
		{ladder.ErrDelayTooLong, "invalid"},
		{ladder.ErrTopologyMissing, "missing"},
		{ladder.ErrAccessRefused, "refused"},
		{ladder.ErrUnroutable, "unroutable"},
		{ladder.ErrNacked, "nacked"},
		{ladder.ErrBlocked, "blocked"},
		{ladder.ErrNotConnected, "not_connected"},
		{ladder.ErrClosed, "closed"},
		{context.Canceled, "timeout"},
		{context.DeadlineExceeded, "timeout"},
	} {
		if errors.Is(err, known.is) {
			return known.kind
		}
	}
	return "other"
}

// Middleware creates a span for each attempt to handle a message, in a new trace with a link to the
// publish. The handler's context has the span, and the baggage of the publish. To include other
// middleware in the span, make Middleware the outermost wrapper.
func (o *Observer) Middleware(handler ladder.Handler) ladder.Handler {
	handler = ladder.Recover(handler)
	return func(ctx context.Context, d *ladder.Delivery) error {
		ctx, span := o.startProcessSpan(ctx, d)
		defer span.End()
		err := wire.HandlerResult(&d.Delivery, handler(ctx, d))
		if kind := handlerErrorType(err); kind != "" {
			span.SetAttributes(keyErrorType.String(kind))
			span.SetStatus(codes.Error, fmt.Sprint(err)) // Sprint survives an Error method that panics
		}
		return err
	}
}

func (o *Observer) startProcessSpan(ctx context.Context, d *ladder.Delivery) (context.Context, trace.Span) {
	published := o.propagator.Extract(trace.ContextWithSpanContext(ctx, trace.SpanContext{}), headerCarrier(d.Headers))
	options := []trace.SpanStartOption{
		trace.WithNewRoot(), trace.WithSpanKind(trace.SpanKindConsumer), trace.WithAttributes(o.baseAttributes...),
		trace.WithAttributes(
			keyOperationName.String("process"), keyOperationType.String("process"),
			keyDestination.String(d.Queue), keyLadderDestination.String(d.Destination),
			keyBodySize.Int(len(d.Body)), keyAttempt.Int(d.Attempt),
		),
	}
	if d.MessageId != "" {
		options = append(options, trace.WithAttributes(keyMessageID.String(d.MessageId)))
	}
	if !d.NotBefore.IsZero() {
		options = append(options, trace.WithAttributes(keyLateness.Float64(d.Lateness.Seconds())))
	}
	if origin := trace.SpanContextFromContext(published); origin.IsValid() {
		options = append(options, trace.WithLinks(trace.Link{SpanContext: origin}))
	}
	return o.tracer.Start(published, "process "+d.Queue, options...)
}

// The counter of consumed messages uses only these values of error.type. Adding a value would split
// the existing time series of applications that upgrade.
const (
	errorTypeUnavailable = "unavailable"
	errorTypeTooOld      = "too_old"
)

// handlerErrorType returns the error.type of a handler's error, or "" if the handler has not
// failed. It returns "error" if a method of err panics, for example on a nil pointer.
func handlerErrorType(err error) (kind string) {
	if err == nil {
		return ""
	}
	if _, ok := ladder.AsUnavailable(err); ok {
		return errorTypeUnavailable // the consumer treats this as an outage, whatever error is wrapped
	}
	if _, ok := ladder.AsRetryAfter(err); ok {
		return ""
	}
	kind = "error"
	defer func() { _ = recover() }()
	switch _, panicked := errors.AsType[*ladder.PanicError](err); {
	case panicked:
		kind = "panic"
	case errors.Is(err, ladder.ErrTooOld):
		kind = errorTypeTooOld
	case errors.Is(err, context.DeadlineExceeded):
		kind = "timeout"
	}
	return kind
}

// Handled records an attempt to handle a message.
func (o *Observer) Handled(ctx context.Context, e ladder.HandleEvent) {
	queue := keyDestination.String(e.Queue)
	kind := handlerErrorType(e.Err)
	if e.RetryTooLate {
		kind = errorTypeTooOld
	}
	result := []attribute.KeyValue{queue, keyOperationName.String("process"), keyOutcome.String(string(e.Outcome))}
	if e.Postponed { // omit the attribute if false, so that other attempts keep their existing time series
		result = append(result, keyPostponed.Bool(true))
	}
	if kind == errorTypeUnavailable || kind == errorTypeTooOld {
		result = append(result, keyErrorType.String(kind))
	}
	o.consumed.Add(ctx, 1, o.withAttributes(result...))

	handlerHasRun := kind != errorTypeTooOld || e.RetryTooLate
	if handlerHasRun {
		operation := []attribute.KeyValue{queue, keyOperationName.String("process")}
		if kind != "" {
			operation = append(operation, keyErrorType.String(kind))
		}
		o.handlerDuration.Record(ctx, e.Duration.Seconds(), o.withAttributes(operation...))
	}

	// During an outage, a consumer probes the unavailable dependency by handling single messages. A
	// failed probe uses up no attempt, so the same message can arrive as attempt 1 many times. Skip
	// failed probes, so that the message's lateness is recorded only once.
	probe := e.Postponed && kind == errorTypeUnavailable
	if e.Attempt == 1 && !e.NotBefore.IsZero() && !probe {
		// Lateness is negative if this machine's clock is behind the publisher's.
		o.lateness.Record(ctx, max(e.Lateness, 0).Seconds(), o.withAttributes(queue))
	}
}

// HoldBackBegan increments ladder.holding_back, the number of consumers that have stopped taking
// messages because a dependency is unavailable.
func (o *Observer) HoldBackBegan(e ladder.HoldBackEvent) {
	o.holdingBack.Add(context.Background(), 1, o.withAttributes(keyDestination.String(e.Queue)))
}

// HoldBackEnded decrements ladder.holding_back.
func (o *Observer) HoldBackEnded(e ladder.HoldBackEvent) {
	o.holdingBack.Add(context.Background(), -1, o.withAttributes(keyDestination.String(e.Queue)))
}

// KeyHoldBegan increments ladder.held_keys for the event's queue. The customer key (see
// ConsumerConfig.Key) is not an attribute.
func (o *Observer) KeyHoldBegan(e ladder.HoldBackEvent) {
	o.heldKeys.Add(context.Background(), 1, o.withAttributes(keyDestination.String(e.Queue)))
}

// KeyHoldEnded decrements ladder.held_keys.
func (o *Observer) KeyHoldEnded(e ladder.HoldBackEvent) {
	o.heldKeys.Add(context.Background(), -1, o.withAttributes(keyDestination.String(e.Queue)))
}

// NotesDropped counts the records that a consumer could not write to the ladder's journal. See
// [ladder.JournalObserver].
func (o *Observer) NotesDropped(e ladder.JournalEvent) {
	o.droppedNotes.Add(context.Background(), int64(e.Notes), o.withAttributes())
}

// ConnectionUp counts a connection. It also adds 0 to the counters for lost connections, blocked
// connections and dropped journal records. Prometheus would miss the first increase of a counter
// that was never exported as 0.
func (o *Observer) ConnectionUp(ladder.ConnectionEvent) {
	o.connections.Add(context.Background(), 1, o.withAttributes())
	o.connectionLosses.Add(context.Background(), 0, o.withAttributes())
	o.blocked.Add(context.Background(), 0, o.withAttributes())
	if o.ladder.Config().Journal {
		o.droppedNotes.Add(context.Background(), 0, o.withAttributes())
	}
}

// ConnectionLost counts a lost connection.
func (o *Observer) ConnectionLost(ladder.ConnectionEvent) {
	o.connections.Add(context.Background(), -1, o.withAttributes())
	o.connectionLosses.Add(context.Background(), 1, o.withAttributes())
}

// ConnectionClosed removes a connection from the count.
func (o *Observer) ConnectionClosed(ladder.ConnectionEvent) {
	o.connections.Add(context.Background(), -1, o.withAttributes())
}

// Blocked counts a blocked connection.
func (o *Observer) Blocked(ladder.ConnectionEvent) {
	o.blocked.Add(context.Background(), 1, o.withAttributes())
}

// Unblocked removes a blocked connection from the count.
func (o *Observer) Unblocked(ladder.ConnectionEvent) {
	o.blocked.Add(context.Background(), -1, o.withAttributes())
}
