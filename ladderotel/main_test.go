package ladderotel_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/propagation"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ladderotel"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

var errTest = errors.New("a handler's error")

func newLadder(t *testing.T, config ladder.Config) *ladder.Ladder {
	t.Helper()
	l, err := ladder.New(config)
	require.NoError(t, err)
	return l
}

// A telemetry is an Observer with its exported metrics and spans.
type telemetry struct {
	*ladderotel.Observer
	ladder   *ladder.Ladder
	provider *sdkmetric.MeterProvider
	reader   *sdkmetric.ManualReader
	tracer   *sdktrace.TracerProvider
	spans    *tracetest.InMemoryExporter
}

func newTelemetry(t *testing.T, l *ladder.Ladder) *telemetry {
	t.Helper()
	o := &telemetry{ladder: l, reader: sdkmetric.NewManualReader(), spans: tracetest.NewInMemoryExporter()}
	o.provider = sdkmetric.NewMeterProvider(sdkmetric.WithReader(o.reader))
	o.tracer = sdktrace.NewTracerProvider(sdktrace.WithSyncer(o.spans))
	var err error
	o.Observer, err = ladderotel.New(l, ladderotel.Config{
		MeterProvider: o.provider, TracerProvider: o.tracer,
		Propagator: propagation.NewCompositeTextMapPropagator(propagation.TraceContext{}, propagation.Baggage{}),
	})
	require.NoError(t, err)
	return o
}

// A point is the value of one series. For a histogram it is the count, and sum is the sum.
type point struct {
	value   float64
	sum     float64
	buckets []uint64
}

// series has the values by metric and attributes: "name{key=value,...}", without the attributes
// that all metrics have.
type series map[string]point

// collect returns the current values.
func (o *telemetry) collect(t require.TestingT) series {
	var data metricdata.ResourceMetrics
	require.NoError(t, o.reader.Collect(context.Background(), &data))
	all := series{}
	add := func(name string, attributes attribute.Set, p point) {
		var list []string
		for _, kv := range attributes.ToSlice() {
			switch kv.Key {
			case "messaging.system":
				require.Equal(t, "rabbitmq", kv.Value.AsString())
			case "ladder":
				require.Equal(t, o.ladder.String(), kv.Value.AsString())
			case "messaging.operation.name":
				require.Contains(t, []string{"publish", "process"}, kv.Value.AsString())
			default:
				list = append(list, fmt.Sprintf("%s=%s", kv.Key, kv.Value.String()))
			}
		}
		require.True(t, attributes.HasValue("messaging.system"), name)
		require.True(t, attributes.HasValue("ladder"), name)
		all[name+"{"+strings.Join(list, ",")+"}"] = p
	}
	for _, scope := range data.ScopeMetrics {
		for _, m := range scope.Metrics {
			require.NotEmpty(t, m.Description, m.Name)
			require.NotEmpty(t, m.Unit, m.Name)
			switch data := m.Data.(type) {
			case metricdata.Sum[int64]:
				for _, p := range data.DataPoints {
					add(m.Name, p.Attributes, point{value: float64(p.Value)})
				}
			case metricdata.Gauge[int64]:
				for _, p := range data.DataPoints {
					add(m.Name, p.Attributes, point{value: float64(p.Value)})
				}
			case metricdata.Gauge[float64]:
				for _, p := range data.DataPoints {
					add(m.Name, p.Attributes, point{value: p.Value})
				}
			case metricdata.Histogram[float64]:
				for _, p := range data.DataPoints {
					add(m.Name, p.Attributes, point{float64(p.Count), p.Sum, p.BucketCounts})
				}
			case metricdata.Histogram[int64]:
				for _, p := range data.DataPoints {
					add(m.Name, p.Attributes, point{float64(p.Count), float64(p.Sum), p.BucketCounts})
				}
			default:
				require.Fail(t, "unknown", "%s is a %T", m.Name, m.Data)
			}
		}
	}
	return all
}

// of returns the values of the series of some metrics.
func (s series) of(prefixes ...string) map[string]float64 {
	values := map[string]float64{}
	for name, p := range s {
		if slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(name, prefix) }) {
			values[name] = p.value
		}
	}
	return values
}

// names returns the names of all series, sorted.
func (s series) names() []string {
	var names []string
	for name := range s {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

// until collects metrics until a condition holds.
func (o *telemetry) until(t *testing.T, holds func(s series) bool) series {
	t.Helper()
	for deadline := time.Now().Add(2 * testwait.Limit); ; time.Sleep(50 * time.Millisecond) {
		s := o.collect(t)
		if holds(s) {
			return s
		}
		require.True(t, time.Now().Before(deadline), "not in time: %+v", s)
	}
}

// newPublisher returns a connected publisher that is closed when the test ends.
func newPublisher(t *testing.T, l *ladder.Ladder, config ladder.PublisherConfig) *ladder.Publisher {
	t.Helper()
	p, err := ladder.NewPublisher(l, config)
	require.NoError(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), testwait.Limit)
		defer cancel()
		assert.NoError(t, p.Close(ctx))
	})
	require.NoError(t, p.Ping(testwait.Context(t)))
	return p
}

// run runs a consumer until stop is called or the test ends, and returns when it is ready.
func run(t *testing.T, l *ladder.Ladder, config ladder.ConsumerConfig, handler ladder.Handler) (stop func()) {
	t.Helper()
	c, err := ladder.NewConsumer(l, config)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		assert.NoError(t, c.Run(ctx, handler))
	}()
	stop = func() { cancel(); <-ended }
	t.Cleanup(stop)
	select {
	case <-c.Ready():
	case <-ended:
		require.Fail(t, "Run has ended")
	case <-time.After(2 * testwait.Limit):
		require.Fail(t, "the consumer is not ready")
	}
	return stop
}
