package ledger

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

const (
	// maxWait limits each wait, which can include a restart of the broker on a loaded machine.
	maxWait       = 3 * testwait.Limit
	publisherName = "publisher"
	kindHeader    = "kind"
	keyHeader     = "key"
)

// A run executes one scenario in its own virtual host.
type run struct {
	*scenario
	account    *account
	broker     *sharedBroker
	vhost, url string

	operator           atomic.Pointer[ops.Operator] // of the current ladder
	outages, throttles atomic.Int32                 // how many of these events are under way
	ladders            []*ladder.Ladder             // two after a migration
	plain              *amqp.Connection             // see channel
	collectors         map[string]*amqp.Channel     // by queue
	collecting         sync.WaitGroup
	scanners           sync.WaitGroup // a killed scan returns long after its event
	bystander          bystander
	services           atomic.Int32 // how many have started

	// Events of one sort don't overlap. Take these locks in the order of their declaration.
	pausing, isolating sync.Mutex
	scanning           sync.RWMutex

	deploying sync.Mutex // guards replicas and starts while events run
	replicas  []*replica // the oldest first
	starts    int

	publishing sync.Mutex // guards publisher
	publisher  *ladder.Publisher
}

func newRun(s *scenario, broker *sharedBroker, vhost string) *run {
	return &run{
		scenario: s, account: newAccount(s), broker: broker, vhost: vhost, url: broker.URL(vhost),
		collectors: map[string]*amqp.Channel{},
	}
}

func (r *run) setUp(ctx context.Context) error {
	if err := r.declare(ctx, "declaring the queues", r.declareQueues); err != nil {
		return err
	}
	if err := r.useLadder(ctx, "old"); err != nil {
		return err
	}
	for range r.initialReplicas {
		if err := r.startReplica(ctx); err != nil {
			return err
		}
	}
	if err := r.replacePublisher(ctx); err != nil {
		return err
	}
	if r.hasBystander() {
		if err := r.startBystander(ctx); err != nil {
			return err
		}
	}
	return r.declare(ctx, "binding the queues", func(context.Context) error {
		return r.withChannel(func(ch *amqp.Channel) error {
			if r.has[rollingRestart] {
				if err := ch.QueueBind(bystanderName, bystanderName, topicExchange, false, nil); err != nil {
					return err
				}
			}
			return errors.Join(
				ch.QueueBind(workQueue, destination, topicExchange, false, nil),
				ch.QueueBind(deadQueue, "", deadExchange, false, nil),
			)
		})
	})
}

func (r *run) declareQueues(ctx context.Context) error {
	arguments, policy := r.queueSettings()
	if len(policy) > 0 {
		if err := r.setPolicy(ctx, workQueue, policy); err != nil {
			return err
		}
	}
	if r.has[fullFailedQueue] {
		if err := r.setPolicy(ctx, failedQueue, amqp.Table{"max-length": 1}); err != nil {
			return err
		}
	}
	return r.withChannel(func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare(deadQueue, true, false, false, false, nil)
		if err == nil && (r.has[foreignQueue] || r.has[passive]) {
			_, err = ch.QueueDeclare(workQueue, true, false, false, false, arguments)
		}
		return err
	})
}

func (r *run) setPolicy(ctx context.Context, queue string, definition amqp.Table) error {
	return r.broker.SetPolicy(ctx, r.vhost, queue, brokertest.Policy{Pattern: "^" + queue + "$", ApplyTo: "queues", Definition: definition})
}

// useLadder makes a new ladder the one for operators, and for new replicas and publishers.
func (r *run) useLadder(ctx context.Context, name string) error {
	l, err := ladder.New(ladder.Config{Name: name, Levels: r.levelCount(), Unit: unit, Journal: r.has[journal]})
	if err != nil {
		return err
	}
	o, err := ops.New(ops.Config{Ladder: l, Connection: r.connection("operator", r.url), ManagementURL: r.broker.ManagementURL()})
	if err != nil {
		return err
	}
	r.ladders = append(r.ladders, l)
	defer r.operator.Store(o)
	return r.declare(ctx, "declaring the ladder", func(ctx context.Context) error {
		if !r.has[passive] {
			return nil // the consumer declares it
		}
		return o.Declare(ctx, ops.ConsumerObjects{Queue: workQueue, Destinations: []string{destination}})
	})
}

func (r *run) replacePublisher(ctx context.Context) error {
	p, err := ladder.NewPublisher(r.operator.Load().Ladder(), ladder.PublisherConfig{Connection: r.connection(publisherName, r.url)})
	if err != nil {
		return err
	}
	err = r.declare(ctx, "connecting the publisher", p.Ping)
	if err == nil && brokertest.AlwaysHolding() {
		r.awaitHolding(ctx, p)
	}
	r.publishing.Lock()
	defer r.publishing.Unlock()
	r.closePublisher(ctx)
	r.publisher = p
	return err
}

// awaitHolding probes at once, because most of a scenario would be over before the publisher's own
// probe. A probe can fail on a busy machine, which is no symptom of a fault.
func (r *run) awaitHolding(ctx context.Context, p *ladder.Publisher) {
	r.broker.declaring.RLock()
	defer r.broker.declaring.RUnlock()
	ctx, cancel := context.WithTimeout(ctx, testwait.Limit)
	defer cancel()
	_ = fixture.Internals.AwaitHolding(ctx, p)
}

func (r *run) closePublisher(ctx context.Context) {
	if r.publisher != nil {
		_ = r.try(ctx, "closing the publisher", r.publisher.Close)
	}
}

// play publishes the messages and runs the events. When it returns, all their faults have ended.
func (r *run) play(ctx context.Context, prepared <-chan struct{}) {
	began := time.Now()
	r.account.update(func(a *account) { a.began = began })
	var all sync.WaitGroup
	all.Go(func() { r.publishAll(ctx, began, prepared) })
	if r.hasBystander() {
		all.Go(func() { r.probeLevels(ctx) })
	}
	for _, e := range r.events {
		all.Go(func() {
			time.Sleep(time.Until(began.Add(e.at)))
			r.note("%s begins", e.kind)
			if err := actions[e.kind](r, ctx, e); err != nil {
				r.violate(stepFailed, "%v: %v", e, err)
			}
			r.note("%s ends", e.kind)
		})
	}
	time.Sleep(time.Until(began.Add(r.length)))
	if err := r.declare(ctx, "raising the length limits", r.raiseLimits); err != nil {
		r.violate(stepFailed, "%v", err)
	}
	all.Wait()
	if r.hasScans() {
		if err := r.replayOverdue(ctx); err != nil {
			r.violate(stepFailed, "replaying the stopped messages: %v", err)
		}
	}
}

// raiseLimits makes full queues accept messages again.
func (r *run) raiseLimits(ctx context.Context) error {
	const ample = 100_000
	if r.has[fullFailedQueue] {
		if err := r.setPolicy(ctx, failedQueue, amqp.Table{"max-length": ample}); err != nil {
			return err
		}
	}
	if !r.has[rejectPublish] {
		return nil
	}
	_, policy := r.queueSettings()
	policy["max-length"] = ample
	return r.setPolicy(ctx, workQueue, policy)
}

// publishAll publishes each message at its time. The wait for prepared postpones all later ones.
func (r *run) publishAll(ctx context.Context, began time.Time, prepared <-chan struct{}) {
	for _, m := range r.messages {
		time.Sleep(time.Until(began.Add(m.at)))
		if m.at >= prepareAt {
			waiting := time.Now()
			<-prepared
			began = began.Add(time.Since(waiting))
		}
		r.publish(ctx, m)
	}
}

func (r *run) publish(ctx context.Context, m message) {
	r.publishing.Lock()
	defer r.publishing.Unlock()
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	now := time.Now()
	due := now.Add(m.delay)
	r.account.update(func(a *account) {
		a.record(m.id).published, a.record(m.id).due = now, due
		a.note(m.id, "is published: %s, key %q, delay %v, priority %d, via the exchange %v", m.kind, m.key, m.delay, m.priority, m.viaExchange)
	})
	p := amqp.Publishing{
		MessageId: m.id, Body: []byte(m.id), Priority: m.priority, DeliveryMode: amqp.Persistent,
		Headers: amqp.Table{kindHeader: string(m.kind), keyHeader: m.key},
	}
	var err error
	if m.viaExchange {
		err = r.publishToExchange(ctx, p)
	} else if err = r.publisher.PublishAt(ctx, destination, due, p); err != nil {
		r.violate(stepFailed, "publishing %s: %v", m.id, err) // each fault ends before ctx does
	}
	r.account.update(func(a *account) {
		a.record(m.id).confirmed = err == nil
		a.note(m.id, "its publish returns %v", err)
	})
}

// publishToExchange publishes like a program without ladder, and does not try again.
func (r *run) publishToExchange(ctx context.Context, p amqp.Publishing) error {
	return r.withChannel(func(ch *amqp.Channel) error {
		if err := ch.Confirm(false); err != nil {
			return err
		}
		confirm, err := ch.PublishWithDeferredConfirm(topicExchange, destination, false, false, p)
		if err != nil {
			return err
		}
		if acked, err := confirm.WaitContext(ctx); err != nil || acked {
			return err
		}
		return errors.New("not confirmed")
	})
}

// channel opens a channel on the test's own connection, which it dials again after a restart of the
// broker. Only one goroutine may call it at a time.
func (r *run) channel() (*amqp.Channel, error) {
	if r.plain == nil || r.plain.IsClosed() {
		conn, err := r.dial()
		if err != nil {
			return nil, err
		}
		r.plain = conn
	}
	return r.plain.Channel()
}

func (r *run) dial() (*amqp.Connection, error) {
	return amqp.DialConfig(r.url, amqp.Config{Heartbeat: testwait.Limit})
}

func (r *run) withChannel(do func(*amqp.Channel) error) error {
	ch, err := r.channel()
	if err != nil {
		return err
	}
	defer func() { _ = ch.Close() }()
	return do(ch)
}

// try runs a step once. An error counts as a fault, because an interrupted step can repeat messages.
func (r *run) try(ctx context.Context, step string, do func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	if err := do(ctx); err != nil {
		r.symptom(step, err)
		return fmt.Errorf("%s: %w", step, err)
	}
	return nil
}

// retry repeats a step until it succeeds, for at most maxWait.
func (r *run) retry(ctx context.Context, step string, do func(context.Context) error) (err error) {
	testwait.Poll(maxWait, func() bool {
		err = r.try(ctx, step, do)
		return err == nil
	})
	return err
}

// declare is retry for a step that can declare queues. The broker is not restarted meanwhile.
func (r *run) declare(ctx context.Context, step string, do func(context.Context) error) error {
	r.broker.declaring.RLock()
	defer r.broker.declaring.RUnlock()
	return r.retry(ctx, step, do)
}

func (r *run) note(format string, args ...any) {
	r.account.update(func(a *account) { a.note("", format, args...) })
}

func (r *run) symptom(step string, err error) {
	r.account.update(func(a *account) { a.symptom(fmt.Sprintf("%s: %v", step, err)) })
}

func (r *run) violate(p problem, format string, args ...any) {
	r.account.update(func(a *account) { a.violate(p, "", format, args...) })
}

func (r *run) close(ctx context.Context) {
	r.stopAll()
	r.stopBystander(ctx)
	r.closePublisher(ctx)
	if o := r.operator.Load(); o != nil {
		o.Close()
	}
	if r.plain != nil {
		_ = r.plain.CloseDeadline(time.Now().Add(maxWait))
	}
	r.collecting.Wait()
	r.scanners.Wait()
}
