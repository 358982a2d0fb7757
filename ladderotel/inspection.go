package ladderotel

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/safe"
	"github.com/rabbitladder/ladder/internal/setting"
	"github.com/rabbitladder/ladder/ops"
)

// An Inspector surveys a ladder on its broker. [*ops.Operator] implements it.
type Inspector interface {
	// Ladder returns the ladder. Its String is an attribute of all metrics.
	Ladder() *ladder.Ladder
	// Survey returns a report on the ladder, as [ops.Operator.Survey] does.
	Survey(ctx context.Context) (*ops.Report, error)
}

var _ Inspector = (*ops.Operator)(nil)

// InspectionConfig configures an [Inspection]. Its zero value is fine.
type InspectionConfig struct {
	// MeterProvider receives the metrics. Defaults to the global one of package otel.
	MeterProvider metric.MeterProvider
	// MinInterval is the minimum time between the starts of two inspections. Collections of metrics
	// in between get the values of the last inspection. Defaults to 30 seconds.
	MinInterval time.Duration
	// Timeout limits the duration of an inspection. An inspection takes about 14 seconds if
	// RabbitMQ's dead-letter workers have unconfirmed messages. Defaults to 30 seconds.
	Timeout time.Duration
	// Wait is how long a collection of metrics waits for a running inspection. If the inspection
	// takes longer, the collection gets the previous values. Defaults to 5 seconds, half of
	// Prometheus's default scrape timeout.
	Wait time.Duration
	// Logger receives the errors of inspections, and the panics of the Inspector, which count as
	// errors. Defaults to slog.Default().
	Logger *slog.Logger
	// Attributes are added to all metrics, like those of [Config]. Defaults to none.
	Attributes []attribute.KeyValue
}

// An Inspection exports the state of a ladder on its broker when metrics are collected. All metrics
// have the attributes messaging.system and ladder.
//
//	ladder.level.messages       gauge    messages waiting in a level; ladder.level
//	ladder.level.dead_lettering gauge    due messages that the next queue has not confirmed yet; ladder.level
//	ladder.level.oldest.age     gauge, s time since the next message of a level was published; ladder.level
//	ladder.level.wait           gauge, s how long a message waits in a level; ladder.level
//	ladder.level.stuck          gauge    due messages that did not move during the inspection; ladder.level
//	ladder.holding.messages     gauge    messages in all holding queues
//	ladder.waiting              gauge    messages in all levels, holding queues and entry queues
//	ladder.parked               gauge    messages in the parking queue
//	ladder.findings             gauge    problems by ladder.severity ("error" or "warning") and ladder.code (an ops.Code)
//	ladder.inspection.up        gauge    1 if the last inspection succeeded, 0 if it failed
//
// A level is one of the ladder's delay queues. On RabbitMQ 4.4, a holding queue can delay messages
// in place of the levels. An entry queue buffers due messages in front of a consumer's queue.
//
// A gauge is omitted if its value is unknown, and ladder.findings omits counts of 0. After a failed
// inspection, only ladder.inspection.up is exported. The gauges dead_lettering, stuck and
// oldest.age need the management API. Without that API, ladder.waiting also lacks the delayed
// messages of holding queues. Quorum queues have no oldest.age.
type Inspection struct {
	inspector      Inspector
	config         InspectionConfig
	baseAttributes []attribute.KeyValue

	registration metric.Registration
	ctx          context.Context
	cancel       context.CancelFunc
	inspecting   sync.WaitGroup

	messages, deadLettering, holding, waiting, stuck, parked, findings, up metric.Int64ObservableGauge
	age, wait                                                              metric.Float64ObservableGauge

	mu        sync.Mutex
	closed    bool
	lastStart time.Time
	running   chan struct{} // closed when the running inspection ends; nil if none is running
	report    *ops.Report   // result of the last finished inspection, or nil if it failed
}

// RegisterInspection registers the metrics of an [Inspection]. Collecting them inspects the ladder.
// The inspector is usually an [*ops.Operator]. An error wraps [ladder.ErrInvalidConfig] or comes
// from the MeterProvider. Close the Inspection after use.
//
// Only one process per ladder needs to call RegisterInspection.
func RegisterInspection(inspector Inspector, config InspectionConfig) (*Inspection, error) {
	config.MinInterval = cmp.Or(config.MinInterval, 30*time.Second)
	config.Timeout = cmp.Or(config.Timeout, 30*time.Second)
	config.Wait = cmp.Or(config.Wait, 5*time.Second)
	if config.MeterProvider == nil {
		config.MeterProvider = otel.GetMeterProvider()
	}
	config.Logger = safe.Logger(config.Logger)
	switch {
	case inspector == nil:
		return nil, fmt.Errorf("%w: the inspector is nil", ladder.ErrInvalidConfig)
	case inspector.Ladder() == nil:
		return nil, errNoLadder
	case config.MinInterval < 0:
		return nil, fmt.Errorf("%w: MinInterval %v: must be positive", ladder.ErrInvalidConfig, config.MinInterval)
	case config.Timeout < 0:
		return nil, fmt.Errorf("%w: Timeout %v: must be positive", ladder.ErrInvalidConfig, config.Timeout)
	case config.Wait < 0:
		return nil, fmt.Errorf("%w: Wait %v: must be positive", ladder.ErrInvalidConfig, config.Wait)
	}
	if err := cmp.Or(
		setting.CheckWait("MinInterval", config.MinInterval),
		setting.CheckLimit("Timeout", config.Timeout),
		setting.CheckWait("Wait", config.Wait),
	); err != nil {
		return nil, fmt.Errorf("%w: %w", ladder.ErrInvalidConfig, err)
	}
	i := &Inspection{inspector: inspector, config: config, baseAttributes: newBaseAttributes(inspector.Ladder(), config.Attributes)}
	i.ctx, i.cancel = context.WithCancel(context.Background())
	if err := i.register(newMeter(config.MeterProvider)); err != nil {
		i.cancel()
		return nil, err
	}
	return i, nil
}

func (i *Inspection) register(meter metric.Meter) error {
	m := &instrumentFactory{meter: meter}
	i.messages = m.gauge("ladder.level.messages", "{message}", "Messages waiting in a level.")
	i.deadLettering = m.gauge("ladder.level.dead_lettering", "{message}", "Due messages that the next queue has not confirmed yet.")
	i.age = m.secondsGauge("ladder.level.oldest.age", "Time since the next message of a level was published.")
	i.wait = m.secondsGauge("ladder.level.wait", "Time that a message waits in a level.")
	i.holding = m.gauge("ladder.holding.messages", "{message}", "Messages in all holding queues.")
	i.waiting = m.gauge("ladder.waiting", "{message}", "Messages in all levels, holding queues and entry queues.")
	i.stuck = m.gauge("ladder.level.stuck", "{message}", "Due messages that did not move during the inspection.")
	i.parked = m.gauge("ladder.parked", "{message}", "Messages in the parking queue.")
	i.findings = m.gauge("ladder.findings", "{finding}", "Problems of the ladder.")
	// The unit is not "1", because the Prometheus exporter would then add _ratio to the name.
	i.up = m.gauge("ladder.inspection.up", "{inspection}", "1 if the last inspection succeeded, 0 if it failed.")
	if m.err != nil {
		return m.err
	}
	var err error
	i.registration, err = meter.RegisterCallback(i.collect,
		i.messages, i.deadLettering, i.age, i.wait, i.holding, i.waiting, i.stuck, i.parked, i.findings, i.up)
	return err
}

// Close unregisters the metrics, cancels a running inspection and waits until it has returned.
// Further calls do nothing.
func (i *Inspection) Close() error {
	err := i.registration.Unregister()
	i.mu.Lock()
	i.closed = true
	i.mu.Unlock()
	i.cancel()
	i.inspecting.Wait()
	return err
}

func (i *Inspection) collect(ctx context.Context, o metric.Observer) error {
	if running := i.startIfDue(); running != nil { //nolint:contextcheck // an inspection outlives the collection that began it
		select {
		case <-running:
		case <-time.After(i.config.Wait):
		case <-ctx.Done():
		}
	}
	i.mu.Lock()
	report := i.report
	i.mu.Unlock()
	if report == nil {
		o.ObserveInt64(i.up, 0, i.withAttributes())
		return nil
	}
	o.ObserveInt64(i.up, 1, i.withAttributes())
	i.observe(o, report)
	return nil
}

// startIfDue starts an inspection if MinInterval has passed. It returns a channel that is closed at
// the end of the running inspection, or nil if none is running.
func (i *Inspection) startIfDue() <-chan struct{} {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.closed || i.running != nil {
		return i.running
	}
	if !i.lastStart.IsZero() && time.Since(i.lastStart) < i.config.MinInterval {
		return nil
	}
	i.lastStart = time.Now()
	running := make(chan struct{})
	i.running = running
	i.inspecting.Go(func() {
		defer close(running)
		report := i.inspect()
		i.mu.Lock()
		defer i.mu.Unlock()
		i.report = report
		i.running = nil
	})
	return running
}

// inspect returns nil if the inspection failed.
func (i *Inspection) inspect() *ops.Report {
	ctx, cancel := context.WithTimeout(i.ctx, i.config.Timeout)
	defer cancel()
	var report *ops.Report
	err := safe.Work(i.config.Logger, "the inspection", func() (err error) {
		report, err = i.inspector.Survey(ctx)
		return err
	})
	if err != nil {
		if i.ctx.Err() == nil {
			i.config.Logger.Warn("ladder: inspection failed", "error", err)
		}
		return nil
	}
	return report
}

func (i *Inspection) observe(o metric.Observer, r *ops.Report) {
	known := false
	for k := range r.Levels {
		level := &r.Levels[k]
		withAttributes := i.withAttributes(keyLevel.Int(level.K))
		o.ObserveFloat64(i.wait, level.Wait.Seconds(), withAttributes)
		if level.Ready != nil {
			known = true
			o.ObserveInt64(i.messages, *level.Ready, withAttributes)
		}
		if level.DeadLettering != nil {
			o.ObserveInt64(i.deadLettering, *level.DeadLettering, withAttributes)
			o.ObserveInt64(i.stuck, level.Stuck, withAttributes)
		}
		if level.Oldest != nil {
			o.ObserveFloat64(i.age, max(r.Taken.Sub(*level.Oldest), 0).Seconds(), withAttributes)
		}
	}
	if known {
		o.ObserveInt64(i.waiting, r.Waiting, i.withAttributes())
	}
	if held, counted := r.Held(); known && counted {
		o.ObserveInt64(i.holding, held, i.withAttributes())
	}
	if r.Parking.Ready != nil {
		o.ObserveInt64(i.parked, *r.Parking.Ready, i.withAttributes())
	}
	findings := map[ops.Finding]int64{}
	for n := range r.Findings {
		findings[ops.Finding{Severity: r.Findings[n].Severity, Code: r.Findings[n].Code}]++
	}
	for f, count := range findings {
		o.ObserveInt64(i.findings, count, i.withAttributes(keySeverity.String(string(f.Severity)), keyCode.String(string(f.Code))))
	}
}

func (i *Inspection) withAttributes(attributes ...attribute.KeyValue) metric.MeasurementOption {
	return attributeOption(i.baseAttributes, attributes)
}
