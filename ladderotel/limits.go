package ladderotel

import (
	"context"
	"maps"
	"sync"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/rabbitladder/ladder"
)

// limitMetrics exports the customer keys that are at their limit. Its gauges are observable,
// because a provider would keep each series of any other instrument forever.
type limitMetrics struct {
	keys        metric.Int64ObservableGauge
	messages    metric.Int64ObservableGauge
	keyMessages metric.Int64ObservableGauge

	mu         sync.Mutex
	byConsumer map[string]ladder.LimitEvent // the last event of each consumer that has such keys
}

func (l *limitMetrics) register(m *instrumentFactory, baseAttributes []attribute.KeyValue) error {
	l.byConsumer = map[string]ladder.LimitEvent{}
	l.keys = m.gauge("ladder.limited_keys", "{key}", "Keys whose messages wait in the ladder for their limit.")
	l.messages = m.gauge("ladder.limited_messages", "{message}", "Messages that wait in the ladder for their key's limit.")
	l.keyMessages = m.gauge("ladder.limited_key.messages", "{message}", "Messages that wait for their key's limit, for the 20 largest keys of each consumer.")
	if m.err != nil {
		return m.err
	}
	_, err := m.meter.RegisterCallback(func(_ context.Context, to metric.Observer) error {
		for name, total := range l.byQueue() {
			queue := keyDestination.String(name)
			ofQueue := attributeOption(baseAttributes, []attribute.KeyValue{queue})
			to.ObserveInt64(l.keys, int64(total.Keys), ofQueue)
			to.ObserveInt64(l.messages, int64(total.Waiting), ofQueue)
			for key, waiting := range total.Largest {
				ofKey := attributeOption(baseAttributes, []attribute.KeyValue{queue, keyCustomer.String(key)})
				to.ObserveInt64(l.keyMessages, int64(waiting), ofKey)
			}
		}
		return nil
	}, l.keys, l.messages, l.keyMessages)
	return err
}

// byQueue adds up the events of each queue's consumers.
func (l *limitMetrics) byQueue() map[string]*ladder.LimitEvent {
	l.mu.Lock()
	defer l.mu.Unlock()
	totals := map[string]*ladder.LimitEvent{}
	for _, e := range l.byConsumer {
		total := totals[e.Queue]
		if total == nil {
			total = &ladder.LimitEvent{Largest: map[string]int{}}
			totals[e.Queue] = total
		}
		total.Keys += e.Keys
		total.Waiting += e.Waiting
		for key, waiting := range e.Largest {
			total.Largest[key] += waiting
		}
	}
	return totals
}

// KeysLimited sets a consumer's part of ladder.limited_keys, ladder.limited_messages and
// ladder.limited_key.messages. An event without keys removes that part.
func (o *Observer) KeysLimited(e ladder.LimitEvent) {
	o.limits.mu.Lock()
	defer o.limits.mu.Unlock()
	if e.Keys == 0 {
		delete(o.limits.byConsumer, e.Consumer)
		return
	}
	e.Largest = maps.Clone(e.Largest)
	o.limits.byConsumer[e.Consumer] = e
}
