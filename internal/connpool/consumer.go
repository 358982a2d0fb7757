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
	// FirstStay is how long a consumer must work on its own connection before it comes back. That
	// doubles each time that it has to leave again, or cannot come back, up to memory. A consumer whose
	// queue fails regularly thus ends up staying away.
	FirstStay = 30 * time.Second
	// memory is how long the harm to a connection counts against its consumers.
	memory = 24 * time.Hour
	// approachTime is how long a consumer that comes back waits for the shared connection.
	approachTime = 30 * time.Second
)

// A Consumer is a consumer's link to the broker. That is the connection that all consumers share,
// except for a while after a fault that may be this consumer's. Its methods must not be called
// concurrently.
type Consumer struct {
	open      func() *session.Reconnector
	firstStay time.Duration

	pool        *Shared[*session.Reconnector]
	shared, own *session.Reconnector // one can be nil; it has both only after Approach

	harmed time.Time // when a connection was last harmed
	stay   time.Duration

	closing  sync.WaitGroup  // the connections that it has come back from
	lasting  context.Context // ends with Leave
	endLinks context.CancelFunc
}

// Join returns a link to the shared connection. open opens that, or the consumer's own.
func Join(pool *Shared[*session.Reconnector], open func() *session.Reconnector, firstStay time.Duration) *Consumer {
	l := &Consumer{pool: pool, open: open, shared: pool.Join(open), firstStay: firstStay}
	l.lasting, l.endLinks = context.WithCancel(context.Background())
	return l
}

// Reconnector returns the keeper of the present connection.
func (l *Consumer) Reconnector() *session.Reconnector {
	if l.own != nil {
		return l.own
	}
	return l.shared
}

// MoveAway moves the consumer to its own connection, if err gives a reason for that. It returns
// false if not, or if the consumer already has one.
//
// If the broker closes a connection, all its consumers get the same error. They stay the first time,
// or a passing fault would open a connection for each.
func (l *Consumer) MoveAway(ctx context.Context, err error) bool {
	if !session.Harmful(err) {
		return false
	}
	first := time.Since(l.harmed) > memory
	l.harmed = time.Now()
	if l.own != nil {
		return false
	}
	if first {
		l.stay = 0
		if e, ok := errors.AsType[*amqp.Error](err); ok && e.Server {
			return false
		}
	}
	l.StayAway(ctx)
	l.own = l.open()
	return true
}

// Approach waits until it is time to come back, and returns a session of the shared connection. Call
// ComeBack or StayAway then. It returns nil when ctx ends.
func (l *Consumer) Approach(ctx context.Context) *session.Session {
	for l.own != nil && await.Sleep(ctx, l.stay+rand.N(l.stay/2+1)) == nil {
		l.shared = l.pool.Join(l.open)
		patient, cancel := context.WithTimeout(ctx, approachTime)
		on, err := l.shared.Current(patient)
		cancel()
		if err == nil {
			return on
		}
		l.StayAway(ctx)
	}
	<-ctx.Done()
	return nil
}

// StayAway leaves the shared connection, and makes Approach wait longer.
func (l *Consumer) StayAway(ctx context.Context) {
	_ = l.pool.Leave(ctx)
	l.shared, l.stay = nil, min(max(2*l.stay, l.firstStay), memory)
}

// ComeBack makes the shared connection the present one. The consumer's own is closed when its
// subscriptions have ended.
func (l *Consumer) ComeBack(ctx context.Context) {
	own := l.own
	l.own = nil
	l.closing.Go(func() {
		on, err := own.Present()
		for err == nil && on.InUse() {
			err = await.Sleep(l.lasting, 100*time.Millisecond) //nolint:contextcheck // the handlers outlast ctx
		}
		_ = own.Close(context.WithoutCancel(ctx))
	})
}

// Leave closes the connections that no other consumer uses.
func (l *Consumer) Leave(ctx context.Context) error {
	l.endLinks()
	defer l.closing.Wait()
	if l.own != nil {
		return l.own.Close(ctx)
	}
	return l.pool.Leave(ctx)
}
