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
	// DefaultRejoinDelay is how long a consumer stays on its own connection before it rejoins the
	// shared one. The delay doubles, up to faultTTL, each time the consumer has to leave again or
	// cannot rejoin. A consumer whose queue fails regularly thus stays on its own connection.
	DefaultRejoinDelay = 30 * time.Second
	// faultTTL is how long a consumer remembers a fault that broke its connection.
	faultTTL      = 24 * time.Hour
	rejoinTimeout = 30 * time.Second
	// borrowTimeout is how long Borrow waits for a connection. It exceeds the five seconds for which
	// RabbitMQ waits for the leader of a deleted quorum queue, so a consumer that gets no connection
	// has usually outwaited the deletion.
	borrowTimeout = 10 * time.Second
)

// A Consumer chooses the connection for one consumer. All consumers normally share a connection. A
// consumer that may have broken the shared connection, or is about to, uses its own connection for
// a while. The methods must not be called concurrently.
type Consumer struct {
	open           func() *session.Reconnector
	minRejoinDelay time.Duration

	pool        *Shared[*session.Reconnector]
	shared, own *session.Reconnector // only one is set, except during a rejoin
	borrowed    bool                 // own was opened by Borrow

	lastFault   time.Time
	rejoinDelay time.Duration

	closing sync.WaitGroup  // own connections that closeWhenUnused has yet to close
	ctx     context.Context // cancelled by Leave
	cancel  context.CancelFunc
}

// Join returns a Consumer on the shared connection. It calls open() for each new connection.
func Join(pool *Shared[*session.Reconnector], open func() *session.Reconnector, minRejoinDelay time.Duration) *Consumer {
	c := &Consumer{pool: pool, open: open, shared: pool.Join(open), minRejoinDelay: minRejoinDelay}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	return c
}

// Reconnector returns the Reconnector of the connection in use.
func (c *Consumer) Reconnector() *session.Reconnector {
	if c.own != nil {
		return c.own
	}
	return c.shared
}

// MoveToOwnConnection leaves the shared connection if err is a fault that could break that
// connection again. It reports whether the consumer has moved.
//
// If the broker itself closed the connection, the consumer moves only at the second fault within
// faultTTL. All consumers on the connection get the broker's error, so one transient fault would
// otherwise open a connection per consumer.
func (c *Consumer) MoveToOwnConnection(ctx context.Context, err error) bool {
	if !session.BreaksSession(err) {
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

// Borrow moves the consumer to its own connection as a precaution, until the shortest rejoin delay
// has passed or GiveBack is called. It reports whether the consumer has moved. The consumer stays
// if it shares its connection with nobody, or if the broker grants no further connection.
func (c *Consumer) Borrow(ctx context.Context) bool {
	if ctx.Err() != nil || c.own != nil || c.pool.hasOneUser() {
		return false
	}
	own := c.open()
	limited, cancel := context.WithTimeout(ctx, borrowTimeout)
	defer cancel()
	if _, err := own.Current(limited); err != nil {
		c.closeWhenUnused(ctx, own)
		return false
	}
	_ = c.pool.Leave(ctx)
	c.shared = nil
	c.own = own
	c.borrowed = true
	return true
}

// GiveBack returns from a borrowed connection to the shared one. It reports whether the consumer
// had borrowed a connection.
func (c *Consumer) GiveBack(ctx context.Context) bool {
	if !c.borrowed {
		return false
	}
	c.shared = c.pool.Join(c.open)
	c.CompleteRejoin(ctx)
	return true
}

// BeginRejoin waits for the rejoin delay, and returns a session of the shared connection. The
// caller must then call CompleteRejoin or PostponeRejoin. BeginRejoin returns nil when ctx ends.
func (c *Consumer) BeginRejoin(ctx context.Context) *session.Session {
	for c.own != nil && await.Sleep(ctx, c.nextRejoinDelay()) == nil {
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

// nextRejoinDelay is random, so that consumers return one by one. A precaution is no fault, so a
// borrowed connection neither uses nor resets the delay that faults have built up.
func (c *Consumer) nextRejoinDelay() time.Duration {
	delay := c.rejoinDelay
	if c.borrowed {
		delay = c.minRejoinDelay
	}
	return delay + rand.N(delay/2+1)
}

// PostponeRejoin leaves the shared connection, and doubles the rejoin delay.
func (c *Consumer) PostponeRejoin(ctx context.Context) {
	_ = c.pool.Leave(ctx)
	c.shared = nil
	c.rejoinDelay = min(max(2*c.rejoinDelay, c.minRejoinDelay), faultTTL)
}

// CompleteRejoin switches to the shared connection. The consumer's own connection is closed in the
// background, when its subscriptions have ended.
func (c *Consumer) CompleteRejoin(ctx context.Context) {
	c.closeWhenUnused(ctx, c.own)
	c.own = nil
	c.borrowed = false
}

func (c *Consumer) closeWhenUnused(ctx context.Context, own *session.Reconnector) {
	c.closing.Go(func() {
		on, err := own.TryCurrent()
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
