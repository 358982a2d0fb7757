package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// ScanStopped calls f with each message that [Operator.StopDelayed] has stopped, until f returns
// false. It republishes nothing, and works like [Operator.ScanParked].
func (o *Operator) ScanStopped(ctx context.Context, f func(Delayed) (more bool), options ...ScanOption) (result Scan, err error) {
	err = o.withStopped(ctx, func(routes *snapshot.Resolver) (err error) {
		result, err = o.scan(ctx, o.client.Ladder.StoppedQueue(), newReadOptions(options), func(raw amqp.Delivery) bool {
			address, d := o.parseStopped(raw)
			return f(o.newDelayed(routes, address, d))
		})
		return err
	})
	return result, err
}

// A ReplayStoppedConfig configures [Operator.ReplayStopped].
type ReplayStoppedConfig struct {
	// Now makes the messages due at once. By default, they keep their due times. If a consumer holds
	// back a message's customer key, it uses the message as a probe at once.
	Now bool
	// To sends the messages to this destination. A retry then begins again at attempt 1, unless To
	// is a [ladder.Ladder.RetryDestination]. By default, each message goes where it was going.
	To string
	// DropUserIDs allows a message to lose its UserId. By default, such a message stays stopped, and
	// Result.Errors has [ErrUserID].
	DropUserIDs bool
	// Progress is called after each batch. Defaults to none.
	Progress func(Result)
}

// ReplayStopped undoes [Operator.StopDelayed] for the messages for which choose returns true, or
// for all if choose is nil. Each waits for the rest of its delay, and keeps its attempt, age,
// expiry and deadline. Clocks are handled as in [Operator.Move], and everything else as in
// [Operator.ReplayParked].
func (o *Operator) ReplayStopped(ctx context.Context, config ReplayStoppedConfig, choose func(Delayed) bool, options ...ReplayOption) (result Result, err error) {
	if _, err := o.client.Ladder.BindingKey(config.To); config.To != "" && err != nil {
		return result, err
	}
	opts := newReadOptions(options)
	opts.dropUserIDs = opts.dropUserIDs || config.DropUserIDs
	o, end := o.beginUnlessDry(ctx, ActionReplay, o.client.Ladder.StoppedQueue(), opts)
	defer func() { end(result.Done, err) }()
	err = o.withStopped(ctx, func(routes *snapshot.Resolver) (err error) {
		if err := o.requireBindingsForReplay(routes); err != nil {
			return err
		}
		result, err = o.withReplayer(ctx, o, opts, func(p *replayer) (err error) {
			p.progress = config.Progress
			p.limiter.Indirect = true
			r := stoppedReplay{replayer: p, config: config, choose: choose, routes: routes}
			if !config.Now {
				if r.clockMargin, err = o.measureClockMargin(ctx); err != nil {
					return err
				}
			}
			return p.replayQueue(ctx, o.client.Ladder.StoppedQueue(), r.prepare)
		})
		return err
	})
	return result, err
}

type stoppedReplay struct {
	*replayer
	config      ReplayStoppedConfig
	choose      func(Delayed) bool // can be nil
	routes      *snapshot.Resolver
	clockMargin time.Duration
}

func (r stoppedReplay) prepare(raw amqp.Delivery) (*replayMessage, error) {
	address, d := r.from.parseStopped(raw)
	shown := r.from.newDelayed(r.routes, address, d)
	if r.choose != nil && !r.choose(shown) {
		return nil, nil
	}
	// As before its stop, a message needs no queue until it is due.
	destination, bound := r.routes.Resolve(cmp.Or(r.config.To, address), d)
	isDue := r.config.Now || time.Until(d.NotBefore.Add(r.clockMargin)) <= 0
	needsQueue := isDue || r.config.To != ""
	if needsQueue && !bound {
		return nil, fmt.Errorf("%s: %w: %s", wire.DescribeMessage(d.MessageId), ErrUnbound, r.routes.Describe(destination))
	}
	if entry.IsRetry(destination) {
		d.Headers[ladder.HeaderDestination] = d.Destination
	}
	if r.config.Now {
		wire.SetHurried(d.Headers)
	}
	note, due := r.from.newStoppedNote(&shown)
	m := &replayMessage{
		note:        &note,
		Delivery:    &d.Delivery,
		Destination: destination,
		NotBefore:   d.NotBefore,
		Margin:      r.clockMargin,
	}
	if r.config.Now && time.Until(d.NotBefore) > 0 {
		m.NotBefore = time.Time{}
	} else if r.config.To == "" {
		note.Next = due
	}
	if isDue {
		m.queues = r.queuesOf(r.routes, destination)
	}
	return m, nil
}

// DropStopped deletes stopped messages. It works like [Operator.DropParked].
func (o *Operator) DropStopped(ctx context.Context, note string, choose func(Delayed) bool, options ...DropOption) (result Result, err error) {
	opts := newReadOptions(options)
	o, end := o.beginDrop(ctx, o.client.Ladder.StoppedQueue(), note, opts)
	defer func() { end(result.Done, err) }()
	err = o.withStopped(ctx, func(routes *snapshot.Resolver) (err error) {
		result, err = o.drop(ctx, o.client.Ladder.StoppedQueue(), note, opts, func(raw amqp.Delivery) (string, bool, error) {
			address, d := o.parseStopped(raw)
			if choose == nil {
				return d.Destination, true, nil
			}
			m := o.newDelayed(routes, address, d)
			m.guard = newNumberGuard()
			chosen := choose(m)
			return d.Destination, chosen, m.guard.check(m.MessageID, chosen)
		})
		return err
	})
	return result, err
}

// moveStopped moves the stopped messages to another ladder, where they stay stopped.
func (o *Operator) moveStopped(ctx context.Context, to *Operator, opts readOptions) (Result, error) {
	n, _, err := o.CountStopped(ctx)
	switch {
	case errors.Is(err, ladder.ErrAccessRefused):
		return Result{Unseen: []string{"stopped messages: " + err.Error()}}, nil
	case n == 0:
		return Result{}, err
	case to.client.Ladder.StoppedQueue() == "":
		return Result{}, fmt.Errorf("%w: %s cannot keep stopped messages: replay or drop them first", ladder.ErrInvalidConfig, to.client.Ladder)
	}
	if err := to.declareStopped(ctx); err != nil {
		return Result{}, err
	}
	return o.withReplayer(ctx, to, opts, func(p *replayer) error {
		p.failFast = true
		return p.replayQueue(ctx, o.client.Ladder.StoppedQueue(), func(raw amqp.Delivery) (*replayMessage, error) {
			address, d := o.parseStopped(raw)
			return &replayMessage{
				Delivery:    &d.Delivery,
				Target:      wire.ToStopped,
				Destination: address,
				NotBefore:   d.NotBefore,
			}, nil
		})
	})
}

func (o *Operator) declareStopped(ctx context.Context) error {
	if err := cmp.Or(o.requireLadder(ctx), o.requireSafeStoppedQueue(ctx)); err != nil {
		return err
	}
	return o.client.WithSession(ctx, func(s *session.Session) error { return broker.Internals.DeclareStopped(ctx, o.client.Ladder, s) })
}

// requireLadder returns an error if the ladder is not declared, as after a misspelled name.
func (o *Operator) requireLadder(ctx context.Context) error {
	return o.client.WithSession(ctx, func(s *session.Session) error {
		_, err := broker.DepthOf(ctx, s, o.client.Ladder.Level(0))
		return o.explainReadError(ctx, o.client.Ladder.Level(0), err)
	})
}

// withStopped calls f with the ladder's bindings, unless no message has ever been stopped.
func (o *Operator) withStopped(ctx context.Context, f func(*snapshot.Resolver) error) error {
	if o.client.Ladder.StoppedQueue() == "" {
		return fmt.Errorf("%w: %s: messages cannot be stopped in another library's ladder", ladder.ErrInvalidConfig, o.client.Ladder)
	}
	if _, exists, err := o.CountStopped(ctx); err != nil {
		return err
	} else if !exists {
		return o.requireLadder(ctx)
	}
	routes, err := snapshot.NewResolver(ctx, &o.client)
	if err != nil {
		return err
	}
	return f(routes)
}

// parseStopped also returns the destination in the ladder's routing key. A stopped message has the
// keys of a message without a delay, so it is parsed as if it came from the delivery exchange.
func (o *Operator) parseStopped(raw amqp.Delivery) (address string, d *ladder.Delivery) {
	raw.Exchange = o.client.Ladder.DeliveryExchange()
	return o.destinationOfKey(wire.LadderKey(&raw)), o.client.Ladder.ParseDelivery(raw)
}

// CountStopped returns the number of ready messages in [ladder.Ladder.StoppedQueue], and whether
// that queue exists. It needs no management API, but the broker logs an error if the queue is
// missing. For monitoring, use Report.Stopped instead.
func (o *Operator) CountStopped(ctx context.Context) (n int64, exists bool, err error) {
	name := o.client.Ladder.StoppedQueue()
	if name == "" {
		return 0, false, nil
	}
	err = o.client.WithSession(ctx, func(s *session.Session) error {
		state, err := broker.Count(ctx, s, name)
		n = int64(state.Messages)
		exists = err == nil
		if exists || broker.IsNotFound(err) {
			return nil
		}
		return broker.WrapError(ctx, "look into queue "+name, session.Explain(err))
	})
	return n, exists, err
}
