package ledger

import (
	"context"
	"fmt"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

// bystanderName is the name of the bystander's queue, and of the destination that only it has.
const bystanderName = "bystander"

// A bystander is a service that does nothing wrong. Its permanent queue also has the destinations
// of the other services, and must get each message on time, whatever they do.
type bystander struct {
	replica   *replica
	publisher *ladder.Publisher
	received  sync.Map // has each destination from which a message has arrived
}

func (b *bystander) hasReceived(kind feature) bool {
	_, ok := b.received.Load(string(kind))
	return ok
}

func (r *run) startBystander(ctx context.Context) (err error) {
	b, l := &r.bystander, r.operator.Load().Ladder()
	config := ladder.ConsumerConfig{
		Connection: r.connection(bystanderName, r.url), Queue: bystanderName, Destinations: []string{bystanderName},
		Prefetch: burstSize, ShutdownTimeout: shutdownTimeout,
	}
	for _, kind := range serviceEvents {
		config.Destinations = append(config.Destinations, string(kind))
	}
	if r.hasScans() { // the bystander's publisher fills the levels for them
		l = fixture.Internals.WithoutHolding(l)
	}
	if b.publisher, err = ladder.NewPublisher(l, ladder.PublisherConfig{Connection: config.Connection}); err != nil {
		return err
	}
	running, cancel := context.WithCancel(ctx)
	b.replica = &replica{name: bystanderName, cancel: cancel}
	return r.declare(ctx, "starting the bystander", func(context.Context) error {
		_, err := b.replica.consume(running, l, config, r.handleBystander)
		return err
	})
}

func (r *run) stopBystander(ctx context.Context) {
	if b := &r.bystander; b.replica != nil {
		r.stopService(b.replica)
		_ = r.try(ctx, "closing the bystander's publisher", b.publisher.Close)
	}
}

func (r *run) handleBystander(_ context.Context, d *ladder.Delivery) error {
	arrived := time.Now()
	r.bystander.received.Store(d.Destination, true)
	r.account.update(func(a *account) {
		m := a.record(d.MessageId)
		if m.arrived.IsZero() {
			m.arrived = arrived
		}
		m.ends = append(m.ends, endHandled)
		a.note(m.id, "reaches the bystander")
		a.checkDue(m, arrived)
	})
	return nil
}

// probeLevels sends the bystander one message with each possible delay, over the scenario's length.
// The last one passes through all levels.
func (r *run) probeLevels(ctx context.Context) {
	for delay := unit; delay <= horizon; delay += unit {
		time.Sleep(r.length / (horizon / unit))
		r.send(ctx, r.bystander.publisher, bystanderName, delay, 1)
	}
}

// send publishes a batch of messages that the bystander must get.
func (r *run) send(ctx context.Context, p *ladder.Publisher, to string, delay time.Duration, count int) {
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	batch, records := make([]ladder.Message, count), make([]*record, count)
	r.account.update(func(a *account) {
		for i := range count {
			id, now := fmt.Sprintf("b%04d", len(a.watched)), time.Now()
			records[i] = &record{id: id, watched: true, published: now, due: now.Add(delay)}
			a.records[id], a.watched = records[i], append(a.watched, records[i])
			a.note(id, "is published: destination %s, delay %v", to, delay)
			batch[i] = ladder.Message{Destination: to, Delay: delay, Publishing: amqp.Publishing{MessageId: id}}
		}
	})
	if err := p.PublishBatch(ctx, batch); err != nil {
		r.violate(stepFailed, "publishing to %s: %v", to, err) // each fault ends before ctx does
		return
	}
	r.account.update(func(*account) {
		for _, m := range records {
			m.confirmed, m.accepted = true, time.Now()
		}
	})
}
