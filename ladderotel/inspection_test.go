package ladderotel_test

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ladderotel"
	"github.com/rabbitladder/ladder/ops"
)

// An inspector returns what a test configures.
type inspector struct {
	ladder *ladder.Ladder

	mu     sync.Mutex
	calls  int
	answer func(ctx context.Context) (*ops.Report, error)
}

func (i *inspector) Ladder() *ladder.Ladder { return i.ladder }

func (i *inspector) Survey(ctx context.Context) (*ops.Report, error) {
	i.mu.Lock()
	i.calls++
	answer := i.answer
	i.mu.Unlock()
	return answer(ctx)
}

func (i *inspector) set(answer func(ctx context.Context) (*ops.Report, error)) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.answer = answer
}

func (i *inspector) called() int {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.calls
}

func reportOf(waiting int64) func(context.Context) (*ops.Report, error) {
	return func(context.Context) (*ops.Report, error) {
		none, oldest, now := int64(0), time.Now().Add(-time.Hour), time.Now()
		return &ops.Report{
			Taken: now, Waiting: waiting,
			Levels: []ops.Level{
				{K: 0, Wait: time.Second, Exists: true, Ready: &none, DeadLettering: &waiting, Stuck: waiting - 1},
				{K: 1, Wait: 2 * time.Second, Exists: true, Ready: &none, Oldest: &oldest},
				{K: 2, Wait: 4 * time.Second},
			},
			Findings: []ops.Finding{
				{Severity: ops.Error, Code: ops.NoMajority, Object: "queue a"},
				{Severity: ops.Warning, Code: ops.MemberDown, Object: "queue b"},
				{Severity: ops.Warning, Code: ops.MemberDown, Object: "queue c"},
			},
		}, nil
	}
}

// inspected are the metrics of an Inspection.
func (s series) inspected() map[string]float64 {
	return s.of("ladder.inspection.", "ladder.level.", "ladder.waiting", "ladder.parked", "ladder.findings")
}

func shown(waiting float64) map[string]float64 {
	return map[string]float64{
		"ladder.inspection.up{}": 1, "ladder.waiting{}": waiting,
		"ladder.level.wait{ladder.level=0}": 1, "ladder.level.wait{ladder.level=1}": 2, "ladder.level.wait{ladder.level=2}": 4,
		"ladder.level.messages{ladder.level=0}": 0, "ladder.level.messages{ladder.level=1}": 0,
		"ladder.level.dead_lettering{ladder.level=0}": waiting, "ladder.level.stuck{ladder.level=0}": waiting - 1,
		"ladder.level.oldest.age{ladder.level=1}":                          3600,
		"ladder.findings{ladder.code=no-majority,ladder.severity=error}":   1,
		"ladder.findings{ladder.code=member-down,ladder.severity=warning}": 2,
	}
}

func TestInspectionInTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newLadder(t, ladder.Config{})
		o := newTelemetry(t, l)
		look := &inspector{ladder: l, answer: reportOf(5)}
		inspection, err := ladderotel.RegisterInspection(look, ladderotel.InspectionConfig{MeterProvider: o.provider})
		require.NoError(t, err)
		values := func() map[string]float64 { return o.collect(t).inspected() }
		down := map[string]float64{"ladder.inspection.up{}": 0}

		assert.Equal(t, shown(5), values())
		look.set(reportOf(7))
		for range 29 {
			time.Sleep(time.Second)
			assert.Equal(t, shown(5), values())
		}
		assert.Equal(t, 1, look.called(), "not more often than each 30 seconds")
		time.Sleep(time.Second)
		assert.Equal(t, shown(7), values())
		assert.Equal(t, 2, look.called())

		// A failed inspection is reported, and its values disappear.
		look.set(func(context.Context) (*ops.Report, error) { return nil, errors.ErrUnsupported })
		time.Sleep(30 * time.Second)
		assert.Equal(t, down, values())
		look.set(reportOf(9))
		assert.Equal(t, down, values())
		time.Sleep(30 * time.Second)
		assert.Equal(t, shown(9), values())

		// A slow inspection delays a collection for five seconds. The next collection has its
		// values.
		look.set(func(ctx context.Context) (*ops.Report, error) {
			time.Sleep(12 * time.Second)
			return reportOf(11)(ctx)
		})
		time.Sleep(30 * time.Second)
		began := time.Now()
		assert.Equal(t, shown(9), values())
		assert.Equal(t, 5*time.Second, time.Since(began))
		assert.Equal(t, shown(9), values())
		assert.Equal(t, shown(11), values())
		assert.Equal(t, 12*time.Second, time.Since(began))

		// An inspection that hangs times out.
		look.set(func(ctx context.Context) (*ops.Report, error) { <-ctx.Done(); return nil, ctx.Err() })
		time.Sleep(30 * time.Second)
		calls := look.called()
		began = time.Now()
		for range 5 {
			assert.Equal(t, shown(11), values())
		}
		assert.Equal(t, 25*time.Second, time.Since(began))
		assert.Equal(t, calls+1, look.called())
		time.Sleep(6 * time.Second)
		assert.Equal(t, down, values())
		assert.Equal(t, calls+2, look.called())

		// Close cancels the running inspection.
		began = time.Now()
		require.NoError(t, inspection.Close())
		assert.Zero(t, time.Since(began))
		assert.Empty(t, values())
	})
}

// TestLaddersOfTheSameName exports two ladders with the same name in different virtual hosts.
func TestLaddersOfTheSameName(t *testing.T) {
	t.Parallel()
	l := newLadder(t, ladder.Config{})
	o := newTelemetry(t, l)
	for i, vhost := range []string{"billing", "shop"} {
		which := []attribute.KeyValue{attribute.String("vhost", vhost)}
		observer, err := ladderotel.New(l, ladderotel.Config{MeterProvider: o.provider, Attributes: which})
		require.NoError(t, err)
		for range i + 1 {
			observer.ConnectionUp(ladder.ConnectionEvent{})
		}
		inspection, err := ladderotel.RegisterInspection(&inspector{ladder: l, answer: reportOf(int64(i) + 3)}, ladderotel.InspectionConfig{MeterProvider: o.provider, Attributes: which})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, inspection.Close()) })
	}
	assert.Equal(t, map[string]float64{
		"ladder.connections{vhost=billing}": 1, "ladder.connections{vhost=shop}": 2, "ladder.waiting{vhost=billing}": 3, "ladder.waiting{vhost=shop}": 4,
	}, o.collect(t).of("ladder.connections", "ladder.waiting"))
}

func TestInspectionOfABrokerThatGoesAway(t *testing.T) {
	t.Parallel()
	l, url := newLadder(t, ladder.Config{Name: "inspected", Levels: 4}), brokertest.VHost(t)
	newPublisher(t, l, ladder.PublisherConfig{Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}})})
	proxy, through := brokertest.Proxied(t, url)
	operator, err := ops.New(ops.Config{Ladder: l, Connection: brokertest.Steered(&ladder.Connection{URLs: []string{through}})})
	require.NoError(t, err)
	t.Cleanup(operator.Close)
	o := newTelemetry(t, l)
	inspection, err := ladderotel.RegisterInspection(operator, ladderotel.InspectionConfig{MeterProvider: o.provider, MinInterval: time.Nanosecond, Timeout: 20 * time.Second, Wait: testwait.Limit})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, inspection.Close()) })
	up := func(want float64) series {
		return o.until(t, func(s series) bool { return s["ladder.inspection.up{}"].value == want })
	}
	s := up(1)
	assert.InDelta(t, 0, s["ladder.level.messages{ladder.level=3}"].value, 0)
	assert.Contains(t, s, "ladder.parked{}")
	assert.NotContains(t, s, "ladder.level.dead_lettering{ladder.level=3}", "AMQP does not tell")
	proxy.Refuse()
	proxy.Cut()
	assert.Equal(t, map[string]float64{"ladder.inspection.up{}": 0}, up(0).inspected())
	proxy.Pass()
	up(1)
	proxy.StallBoth()
	assert.Equal(t, map[string]float64{"ladder.inspection.up{}": 0}, up(0).inspected())
}

func TestInspectionConfig(t *testing.T) {
	t.Parallel()
	look := &inspector{ladder: newLadder(t, ladder.Config{})}
	for _, err := range []error{
		register(nil, ladderotel.InspectionConfig{}),
		register(&inspector{}, ladderotel.InspectionConfig{}),
		register(look, ladderotel.InspectionConfig{MinInterval: -1}),
		register(look, ladderotel.InspectionConfig{Timeout: -1}),
		register(look, ladderotel.InspectionConfig{Wait: -1}),
		register(look, ladderotel.InspectionConfig{MinInterval: 30}),
		register(look, ladderotel.InspectionConfig{Timeout: 30}),
		register(look, ladderotel.InspectionConfig{Wait: 5}),
	} {
		require.ErrorIs(t, err, ladder.ErrInvalidConfig)
	}
	inspection, err := ladderotel.RegisterInspection(look, ladderotel.InspectionConfig{})
	require.NoError(t, err, "with the global MeterProvider")
	require.NoError(t, inspection.Close())
}

func register(i ladderotel.Inspector, config ladderotel.InspectionConfig) error {
	_, err := ladderotel.RegisterInspection(i, config)
	return err
}

func TestAPanicOfTheInspectorIsAFailedInspection(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newLadder(t, ladder.Config{})
		o := newTelemetry(t, l)
		look := &inspector{ladder: l, answer: func(context.Context) (*ops.Report, error) { panic("a bug") }}
		log := make(brokertest.Log, 10)
		config := ladderotel.InspectionConfig{MeterProvider: o.provider, Logger: slog.New(slog.NewTextHandler(log, nil))}
		inspection, err := ladderotel.RegisterInspection(look, config)
		require.NoError(t, err)
		assert.Equal(t, map[string]float64{"ladder.inspection.up{}": 0}, o.collect(t).inspected())
		assert.Contains(t, log.WaitFor(t, "a bug"), "inspection_test.go", "the stack")

		look.set(reportOf(5))
		time.Sleep(30 * time.Second)
		assert.Equal(t, shown(5), o.collect(t).inspected())
		require.NoError(t, inspection.Close())
	})
}

type panickingWriter struct{}

func (panickingWriter) Write([]byte) (int, error) { panic("a bug in the logger") }

func TestAnInspectionSurvivesItsLogger(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newLadder(t, ladder.Config{})
		o := newTelemetry(t, l)
		look := &inspector{ladder: l, answer: func(context.Context) (*ops.Report, error) { return nil, assert.AnError }}
		config := ladderotel.InspectionConfig{MeterProvider: o.provider, Logger: slog.New(slog.NewTextHandler(panickingWriter{}, nil))}
		inspection, err := ladderotel.RegisterInspection(look, config)
		require.NoError(t, err)
		assert.Equal(t, map[string]float64{"ladder.inspection.up{}": 0}, o.collect(t).inspected())
		require.NoError(t, inspection.Close())
	})
}
