package consume

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/session"
)

const (
	// countInterval is how often a consumer counts those who share its rate.
	countInterval = time.Second
	// countValid is how long a count is used. A new consumer waits as long before it uses its share,
	// because by then all others have either counted it or stopped.
	countValid = 3 * time.Second
	// countTimeout is how long the broker gets for a call about the roster.
	countTimeout = 10 * time.Second
	// restTime is how long a consumer stays on the roster without using its share.
	restTime = 30 * time.Second
	// rosterExpiry is how long the roster's queue outlasts its last consumer.
	rosterExpiry = 10 * time.Minute
)

// A roster tells the gate how many consumers share the queue's rate. Each subscribes to an empty
// queue while it uses its share, and asks the broker for that queue's number of consumers.
//
// The consumed queue cannot tell that number. A consumer with a slow rate does not subscribe to it
// between its turns, and a classic queue also counts those that wait for a single active consumer.
type roster struct {
	config *Config

	mu  sync.Mutex // guards err
	err error
}

// A seat is the subscription that puts a consumer on the roster.
type seat struct {
	channel    *amqp.Channel
	deliveries <-chan amqp.Delivery
}

func (s *seat) close() { go func() { _ = s.channel.Close() }() }

func (r *roster) queue() string { return r.config.Marks.Roster() }

// check returns an error if the broker does not let the consumer join the roster.
func (r *roster) check(ctx context.Context, on *session.Session) error {
	return r.explain(on.Do(ctx, func(ch *amqp.Channel) error {
		_, err := r.subscribe(ch)
		return err
	}))
}

func (r *roster) subscribe(ch *amqp.Channel) (<-chan amqp.Delivery, error) {
	// A classic queue would stop all consumers while its node is down.
	arguments := amqp.Table{"x-queue-type": "quorum", "x-expires": rosterExpiry.Milliseconds()}
	if _, err := ch.QueueDeclare(r.queue(), true, false, false, false, arguments); err != nil {
		return nil, err
	}
	return ch.Consume(r.queue(), "ladder-rate", true, false, false, false, nil)
}

func (r *roster) explain(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("ladder: count the consumers that share the RateLimit in queue %s: %w", r.queue(), session.Explain(err))
}

// keep has the consumer on the roster whenever it uses its share, until ctx ends.
func (r *roster) keep(ctx context.Context, on *session.Session) {
	defer r.note(nil)
	for ctx.Err() == nil {
		if r.config.Gate.Rested() >= restTime {
			r.note(nil)
			await.Signal(ctx, r.config.Gate.Used())
			continue
		}
		if err := r.attend(ctx, on); err != nil && ctx.Err() == nil && !on.Closed() {
			r.note(r.explain(err))
		}
		_ = await.Sleep(ctx, countInterval)
	}
}

var (
	errNotCounted = errors.New("the queue does not answer")
	errUnseated   = errors.New("the broker has ended the subscription")
)

// attend joins the roster, and counts its consumers until this one has rested.
func (r *roster) attend(ctx context.Context, on *session.Session) error {
	s, err := ask(ctx, func() (*seat, error) { return r.join(on) }, (*seat).close)
	if err != nil {
		return err
	}
	defer func() {
		r.config.Gate.EndShare()
		s.close()
	}()
	counted := time.Now()
	from := counted.Add(countValid)
	for r.config.Gate.Rested() < restTime {
		asked := time.Now()
		q, err := ask(ctx, func() (*amqp.Queue, error) {
			q, err := s.channel.QueueDeclarePassive(r.queue(), true, false, false, false, nil)
			return &q, err
		}, func(*amqp.Queue) {})
		switch {
		case err != nil:
			return err
		case q.Consumers > 0:
			if q.Consumers == 1 && from.After(asked) {
				from = asked // nobody has to learn of this one
			}
			counted = asked
			r.note(nil)
			r.config.Gate.Share(q.Consumers, from, asked.Add(countValid))
		case time.Since(counted) > countValid: // 0 is the answer of a slow queue, or one without a leader
			r.note(r.explain(errNotCounted))
		}
		if err := s.wait(ctx, countInterval); err != nil {
			return err
		}
	}
	return nil
}

func (r *roster) join(on *session.Session) (*seat, error) {
	channel, _, err := on.OpenChannel()
	if err != nil {
		return nil, err
	}
	s := &seat{channel: channel}
	if s.deliveries, err = r.subscribe(channel); err != nil {
		s.close()
	}
	return s, err
}

// ask is within, for at most countTimeout. Unlike a call on the session, it never ends that.
func ask[T any](ctx context.Context, call func() (*T, error), discard func(*T)) (*T, error) {
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()
	value, err := within(ctx, call, discard)
	if errors.Is(err, context.DeadlineExceeded) {
		err = errNotCounted
	}
	return value, err
}

// wait waits for d, and drops messages that somebody has sent to the roster's queue.
func (s *seat) wait(ctx context.Context, d time.Duration) error {
	for over := time.After(d); ; {
		select {
		case _, open := <-s.deliveries:
			if !open {
				return errUnseated
			}
		case <-over:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// note stores why the consumer cannot count, or nil. It logs the first error in a row.
func (r *roster) note(err error) {
	r.mu.Lock()
	worse := err != nil && r.err == nil
	r.err = err
	r.mu.Unlock()
	if worse {
		r.config.Logger.Warn("ladder: consumer does not know its share of the RateLimit, and waits until it does",
			r.config.Program.Attributes(err, "queue", r.config.Queue, "error", err)...)
	}
}

func (r *roster) obstacle() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.err
}
