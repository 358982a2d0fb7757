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
	// countTTL is how long a count is used. A new consumer waits as long before it uses its share,
	// because by then all others have either counted it or stopped.
	countTTL = 3 * time.Second
	// countTimeout is how long the broker gets for a call about the roster.
	countTimeout = 10 * time.Second
	// rosterIdleTimeout is how long a consumer stays on the roster without using its share.
	rosterIdleTimeout = 30 * time.Second
	// rosterExpiry is how long the roster's queue outlasts its last consumer.
	rosterExpiry = 10 * time.Minute
)

// A peerCounter tells the gate how many consumers share the queue's rate. Each subscribes to an empty
// queue while it uses its share, and asks the broker for that queue's number of consumers.
//
// The consumed queue cannot tell that number. A consumer with a slow rate does not subscribe to it
// between its turns, and a classic queue also counts those that wait for a single active consumer.
type peerCounter struct {
	config *Config

	mu  sync.Mutex // guards err
	err error
}

// A membership is the subscription that puts a consumer on the roster.
type membership struct {
	channel    *amqp.Channel
	deliveries <-chan amqp.Delivery
}

func (m *membership) close() { go func() { _ = m.channel.Close() }() }

func (p *peerCounter) rosterQueue() string { return p.config.Marks.Roster() }

// checkAccess returns an error if the broker does not let the consumer join the roster.
func (p *peerCounter) checkAccess(ctx context.Context, on *session.Session) error {
	return p.wrapError(on.Do(ctx, func(ch *amqp.Channel) error {
		_, err := p.subscribe(ch)
		return err
	}))
}

func (p *peerCounter) subscribe(ch *amqp.Channel) (<-chan amqp.Delivery, error) {
	// A classic queue would stop all consumers while its node is down.
	arguments := amqp.Table{"x-queue-type": "quorum", "x-expires": rosterExpiry.Milliseconds()}
	if _, err := ch.QueueDeclare(p.rosterQueue(), true, false, false, false, arguments); err != nil {
		return nil, err
	}
	return ch.Consume(p.rosterQueue(), "ladder-rate", true, false, false, false, nil)
}

func (p *peerCounter) wrapError(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("ladder: count the consumers that share the RateLimit in queue %s: %w", p.rosterQueue(), session.Explain(err))
}

// run has the consumer on the roster whenever it uses its share, until ctx ends.
func (p *peerCounter) run(ctx context.Context, on *session.Session) {
	defer p.setHealthErr(nil)
	for ctx.Err() == nil {
		if p.config.Gate.IdleTime() >= rosterIdleTimeout {
			p.setHealthErr(nil)
			await.Signal(ctx, p.config.Gate.PermitTaken())
			continue
		}
		if err := p.countUntilIdle(ctx, on); err != nil && ctx.Err() == nil && !on.Closed() {
			p.setHealthErr(p.wrapError(err))
		}
		_ = await.Sleep(ctx, countInterval)
	}
}

var (
	errCountUnavailable = errors.New("the queue does not answer")
	errMembershipEnded  = errors.New("the broker has ended the subscription")
)

// countUntilIdle joins the roster, and counts its consumers until this one has rested.
func (p *peerCounter) countUntilIdle(ctx context.Context, on *session.Session) error {
	m, err := callWithCountTimeout(ctx, func() (*membership, error) { return p.join(on) }, (*membership).close)
	if err != nil {
		return err
	}
	defer func() {
		p.config.Gate.EndShare()
		m.close()
	}()
	counted := time.Now()
	from := counted.Add(countTTL)
	for p.config.Gate.IdleTime() < rosterIdleTimeout {
		asked := time.Now()
		q, err := callWithCountTimeout(ctx, func() (*amqp.Queue, error) {
			q, err := m.channel.QueueDeclarePassive(p.rosterQueue(), true, false, false, false, nil)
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
			p.setHealthErr(nil)
			p.config.Gate.SetShare(q.Consumers, from, asked.Add(countTTL))
		case time.Since(counted) > countTTL: // 0 is the answer of a slow queue, or one without a leader
			p.setHealthErr(p.wrapError(errCountUnavailable))
		}
		if err := m.wait(ctx, countInterval); err != nil {
			return err
		}
	}
	return nil
}

func (p *peerCounter) join(on *session.Session) (*membership, error) {
	channel, _, err := on.OpenChannel()
	if err != nil {
		return nil, err
	}
	m := &membership{channel: channel}
	if m.deliveries, err = p.subscribe(channel); err != nil {
		m.close()
	}
	return m, err
}

// callWithCountTimeout is within, for at most countTimeout. Unlike a call on the session, it never ends that.
func callWithCountTimeout[T any](ctx context.Context, call func() (*T, error), discard func(*T)) (*T, error) {
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()
	value, err := callOrDiscard(ctx, call, discard)
	if errors.Is(err, context.DeadlineExceeded) {
		err = errCountUnavailable
	}
	return value, err
}

// wait waits for d, and drops messages that somebody has sent to the roster's queue.
func (m *membership) wait(ctx context.Context, d time.Duration) error {
	for over := time.After(d); ; {
		select {
		case _, open := <-m.deliveries:
			if !open {
				return errMembershipEnded
			}
		case <-over:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// setHealthErr stores why the consumer cannot count, or nil. It logs the first error in a row.
func (p *peerCounter) setHealthErr(err error) {
	p.mu.Lock()
	isFirst := err != nil && p.err == nil
	p.err = err
	p.mu.Unlock()
	if isFirst {
		p.config.Logger.Warn("ladder: consumer does not know its share of the RateLimit, and waits until it does",
			p.config.Program.Attributes(err, "queue", p.config.Queue, "error", err)...)
	}
}

func (p *peerCounter) healthErr() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.err
}
