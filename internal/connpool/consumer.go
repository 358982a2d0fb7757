package connpool

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/session"
)

const (
	// DefaultRejoinDelay is how long a consumer must work on its own connection before it comes back. That
	// doubles each time that it has to leave again, or cannot come back, up to memory. A consumer whose
	// queue fails regularly thus ends up staying away.
	DefaultRejoinDelay = 30 * time.Second
	// faultTTL is how long the harm to a connection counts against its consumers.
	faultTTL = 24 * time.Hour
	// rejoinTimeout is how long a consumer that comes back waits for the shared connection.
	rejoinTimeout = 30 * time.Second
)

// A Consumer is a consumer's link to the broker. That is the connection that all consumers share,
// except for a while after a fault that may be this consumer's. Its methods must not be called
// concurrently.
type Consumer struct {
	open           func() *session.Reconnector
	minRejoinDelay time.Duration

	pool        *Shared[*session.Reconnector]
	shared, own *session.Reconnector // one can be nil; it has both only after Approach

	lastFault   time.Time // when a connection was last harmed
	rejoinDelay time.Duration

	closing sync.WaitGroup  // the connections that it has come back from
	ctx     context.Context // ends with Leave
	cancel  context.CancelFunc
}

// Join returns a link to the shared connection. open opens that, or the consumer's own.
func Join(pool *Shared[*session.Reconnector], open func() *session.Reconnector, minRejoinDelay time.Duration) *Consumer {
	c := &Consumer{pool: pool, open: open, shared: pool.Join(open), minRejoinDelay: minRejoinDelay}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	return c
}

// Reconnector returns the keeper of the present connection.
func (c *Consumer) Reconnector() *session.Reconnector {
	if c.own != nil {
		return c.own
	}
	return c.shared
}

// MoveToOwnConnection moves the consumer to its own connection, if err gives a reason for that. It returns
// false if not, or if the consumer already has one.
//
// If the broker closes a connection, all its consumers get the same error. They stay the first time,
// or a passing fault would open a connection for each.
func (c *Consumer) MoveToOwnConnection(ctx context.Context, err error) bool {
	if !session.Harmful(err) {
		return false
	}
	first := time.Since(c.lastFault) > faultTTL
	c.lastFault = time.Now()
	if c.own != nil {
		return false
	}
	if first {
		c.rejoinDelay = 0
		if e, ok := errors.AsType[*amqp.Error](err); ok && e.Server {
			return false
		}
	}
	c.PostponeRejoin(ctx)
	c.own = c.open()
	return true
}

// BeginRejoin waits until it is time to come back, and returns a session of the shared connection. Call
// CompleteRejoin or PostponeRejoin then. It returns nil when ctx ends.
func (c *Consumer) BeginRejoin(ctx context.Context) *session.Session {
	for c.own != nil && await.Sleep(ctx, c.rejoinDelay+rand.N(c.rejoinDelay/2+1)) == nil {
		c.shared = c.pool.Join(c.open)
		limited, cancel := context.WithTimeout(ctx, rejoinTimeout)
		on, err := c.shared.Current(limited)
		cancel()
		if err == nil {
			return on
		}
		c.PostponeRejoin(ctx)
	}
	<-ctx.Done()
	return nil
}

// PostponeRejoin leaves the shared connection, and makes Approach wait longer.
func (c *Consumer) PostponeRejoin(ctx context.Context) {
	_ = c.pool.Leave(ctx)
	c.shared, c.rejoinDelay = nil, min(max(2*c.rejoinDelay, c.minRejoinDelay), faultTTL)
}

// CompleteRejoin makes the shared connection the present one. The consumer's own is closed when its
// subscriptions have ended.
func (c *Consumer) CompleteRejoin(ctx context.Context) {
	own := c.own
	c.own = nil
	c.closing.Go(func() {
		on, err := own.Present()
		for err == nil && on.InUse() {
			err = await.Sleep(c.ctx, 100*time.Millisecond) //nolint:contextcheck // the handlers outlast ctx
		}
		_ = own.Close(context.WithoutCancel(ctx))
	})
}

// Leave closes the connections that no other consumer uses.
func (c *Consumer) Leave(ctx context.Context) error {
	c.cancel()
	defer c.closing.Wait()
	if c.own != nil {
		return c.own.Close(ctx)
	}
	return c.pool.Leave(ctx)
}
