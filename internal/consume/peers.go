package consume

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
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
	// A consumer that has been idle for rosterIdleTimeout stops counting.
	rosterIdleTimeout = 30 * time.Second
	rosterExpiry      = 10 * time.Minute
)

// A peerCounter tells config.Gate how many consumers share the limits of the queue and of its
// customer keys. It counts them in the roster queue, an extra queue that stays empty. Each busy
// consumer subscribes to the roster queue, and polls its consumer count.
//
// The consumer count of the real queue would be wrong. A consumer with a low rate unsubscribes
// between its messages, and a classic queue also counts the standbys of a single active consumer.
type peerCounter struct {
	config *Config
	latest atomic.Pointer[membership]

	mu  sync.Mutex // guards err
	err error
}

// A membership is a consumer's subscription to the roster queue.
type membership struct {
	channel    *amqp.Channel
	deliveries <-chan amqp.Delivery
}

func (m *membership) close() { go func() { _ = m.channel.Close() }() }

func (p *peerCounter) isNeeded() bool {
	return p.config.LimitsKeys || p.config.Gate.State().PermitInterval > 0
}

// field names the setting for which the consumers are counted, for errors.
func (p *peerCounter) field() string {
	if p.config.LimitsKeys {
		return "KeyLimit"
	}
	return "RateLimit"
}

func (p *peerCounter) isIdle() bool { return p.config.Gate.IdleTime() >= rosterIdleTimeout }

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
	return fmt.Errorf("ladder: count the consumers that share the %s in queue %s: %w", p.field(), p.rosterQueue(), session.Explain(err))
}

// staysIdle reports whether the consumer stays on the roster while it is idle. It does if its keys
// have limits, or the next message of a key with a concurrency limit would wait until the others
// have counted the consumer again. But the share of a standby would go unused, so a consumer that
// may be one stays only if its subscription has had such a message.
func (p *peerCounter) staysIdle(ep *epoch) bool {
	isActive := !ep.traits.maybeSingleActive || p.config.Gate.GetsLimitedMessages()
	return p.config.LimitsKeys && isActive
}

// run counts the peers whenever the consumer is busy, until ctx ends.
func (p *peerCounter) run(ctx context.Context, ep *epoch) {
	defer p.setHealthErr(nil)
	used := p.config.Gate.ShareUsed()
	select {
	case <-used: // that was in an earlier epoch
	default:
	}
	for ctx.Err() == nil {
		if !p.staysIdle(ep) && p.isIdle() {
			p.setHealthErr(nil)
			await.Signal(ctx, used)
			continue
		}
		if err := p.count(ctx, ep); err != nil && ctx.Err() == nil && !ep.session.Closed() {
			p.setHealthErr(p.wrapError(err))
		}
		_ = await.Sleep(ctx, countInterval)
	}
}

var (
	errCountUnavailable = errors.New("the queue does not answer")
	errMembershipEnded  = errors.New("the broker has ended the subscription")
)

// count subscribes to the roster queue, and passes its consumer count to the gate while this
// consumer is busy. When the consumer becomes idle, count returns, unless staysIdle is true.
func (p *peerCounter) count(ctx context.Context, ep *epoch) error {
	on := ep.session
	m, err := callWithCountTimeout(ctx, func() (*membership, error) { return p.join(on) }, (*membership).close)
	if err != nil {
		return err
	}
	defer func() {
		p.config.Gate.EndShare()
		p.leave(on, m)
	}()
	p.latest.Store(m)
	counted := time.Now()
	from := counted.Add(countTTL)
	for {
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
		if err := m.wait(ctx, time.After(countInterval), nil); err != nil {
			return err
		}
		if !p.isIdle() {
			continue
		}
		if !p.staysIdle(ep) {
			return nil
		}
		p.setHealthErr(nil)
		if err := m.wait(ctx, nil, p.config.Gate.ShareUsed()); err != nil {
			return err
		}
		counted = time.Now()
	}
}

// leave ends a membership in the background. During a shutdown or a pause, handlers can still be
// using the consumer's share of a key's concurrency, so the others must keep counting it.
func (p *peerCounter) leave(on *session.Session, m *membership) {
	go func() {
		for p.config.Gate.RunsLimitedHandlers() && p.latest.Load() == m && !on.Closed() {
			time.Sleep(quietPeriod)
		}
		m.close()
	}()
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

// wait waits for one of two channels, and drops any messages that arrive from the roster queue.
func (m *membership) wait(ctx context.Context, over <-chan time.Time, wake <-chan struct{}) error {
	for {
		select {
		case _, open := <-m.deliveries:
			if !open {
				return errMembershipEnded
			}
		case <-over:
			return nil
		case <-wake:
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
		p.config.Logger.Warn("ladder: consumer does not know its share of the "+p.field()+", and waits until it does",
			p.config.Hints.Attributes(err, "queue", p.config.Queue, "error", err)...)
	}
}

func (p *peerCounter) healthErr() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.err
}
