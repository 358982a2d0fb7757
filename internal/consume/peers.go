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
	countInterval = time.Second
	// countTTL is how long a count of the consumers stays valid. A new consumer waits this long
	// before it uses its share of the rate limit, because the other consumers may still rely on
	// counts that do not include the new consumer.
	countTTL     = 3 * time.Second
	countTimeout = 10 * time.Second
	// A consumer that has been idle for rosterIdleTimeout is no longer counted.
	rosterIdleTimeout = 30 * time.Second
	rosterExpiry      = 10 * time.Minute
)

// A peerCounter tells the rate limiter (config.Gate) how many consumers share the queue's rate
// limit. It counts them in the roster queue, an extra queue that stays empty. Each busy consumer
// subscribes to the roster queue, and polls its consumer count.
//
// The consumer count of the real queue would be wrong. A consumer with a low rate unsubscribes
// between its messages, and a classic queue also counts the standbys of a single active consumer.
type peerCounter struct {
	config *Config

	mu  sync.Mutex // guards err
	err error
}

// A membership is a consumer's subscription to the roster queue.
type membership struct {
	channel    *amqp.Channel
	deliveries <-chan amqp.Delivery
}

func (m *membership) close() { go func() { _ = m.channel.Close() }() }

func (p *peerCounter) rosterQueue() string { return p.config.Names.Roster() }

func (p *peerCounter) checkAccess(ctx context.Context, on *session.Session) error {
	return p.wrapError(on.Do(ctx, func(ch *amqp.Channel) error {
		_, err := p.subscribe(ch)
		return err
	}))
}

func (p *peerCounter) subscribe(ch *amqp.Channel) (<-chan amqp.Delivery, error) {
	// Use a quorum queue, because a classic queue is unavailable while its node is down. The
	// consumers could not count each other then, and would stop handling messages.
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

// run counts the peers whenever the consumer is busy, until ctx ends.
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

// countUntilIdle subscribes to the roster queue and passes its consumer count to the gate, until
// this consumer has been idle for rosterIdleTimeout.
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
				from = asked // start at once: no other consumer relies on an old count
			}
			counted = asked
			p.setHealthErr(nil)
			p.config.Gate.SetShare(q.Consumers, from, asked.Add(countTTL))
		case time.Since(counted) > countTTL: // a queue that is slow or has no leader reports 0 consumers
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

// callWithCountTimeout is callOrDiscard with a time limit of countTimeout. Session.Call is not used
// here because it would close the connection after a timeout.
func callWithCountTimeout[T any](ctx context.Context, call func() (*T, error), discard func(*T)) (*T, error) {
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()
	var calls sync.WaitGroup // a shutdown need not wait for a count
	value, err := callOrDiscard(ctx, &calls, nil, call, discard)
	if errors.Is(err, context.DeadlineExceeded) {
		err = errCountUnavailable
	}
	return value, err
}

// wait sleeps for d, and drops any messages that arrive from the roster queue.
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

func (p *peerCounter) setHealthErr(err error) {
	p.mu.Lock()
	isFirst := err != nil && p.err == nil
	p.err = err
	p.mu.Unlock()
	if isFirst {
		p.config.Logger.Warn("ladder: consumer does not know its share of the RateLimit, and waits until it does",
			p.config.Hints.Attributes(err, "queue", p.config.Queue, "error", err)...)
	}
}

func (p *peerCounter) healthErr() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.err
}
