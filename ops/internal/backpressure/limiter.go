// Package backpressure slows down a replay of failed or parked messages, so that it exceeds neither
// the operator's rate nor the limits of the target queues. It measures the room before the replay
// sends, because a full queue with drop-head confirms a new message and deletes its oldest.
package backpressure

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// A Limiter decides when messages may be sent. Close it after use.
type Limiter struct {
	Client *broker.Client
	Rate   float64 // messages a second; 0: no limit
	// DryRun means that nothing is sent. The limiter then assumes that consumers make room, and
	// does not wait for them.
	DryRun bool
	// Indirect means that messages are routed through the ladder, not published straight to a
	// queue. A confirmed message can then still be in the target's buffer, its entry queue.
	Indirect    bool
	Unchecked   []string     // what could not be checked
	OnUnchecked func(string) // is called with each new line of Unchecked; can be nil

	// AllowUnseenPolicies lets Admit accept a queue whose policies the management API doesn't show.
	AllowUnseenPolicies bool

	// The limiter needs its own connection, because the replay throttles its reading connection
	// while it handles a batch.
	session    *session.Session
	queues     map[string]*queue
	nextSendAt time.Time // when the rate allows the next message
}

// MinRate is the lowest Rate.
const MinRate = 0.001

// A Load has a message's size and target queues.
type Load struct {
	queues        []string
	body, headers int64 // bytes
}

// LoadOf returns the Load of republishing d to the given queues.
func LoadOf(d *amqp.Delivery, queues []string) Load {
	const replayHeaderBytes = 256 // allowance for the headers that a replay adds
	msg := wire.PublishingOf(d)
	return Load{queues, int64(len(d.Body)), int64(wire.FrameSize(&msg) + replayHeaderBytes)}
}

// A FullError says why a queue cannot take a message.
type FullError struct{ queue, limits, reason string }

func (e FullError) Error() string {
	return fmt.Sprintf("%s has %s, and %s", e.queue, e.limits, e.reason)
}

// Admit waits until loads[0] may be sent, and returns how many of the loads may be sent now.
// numLater is how many messages can still follow the given ones. Call Sent after sending.
//
// After a [FullError] or ladder.ErrUnroutable, the caller must skip loads[0] but can continue.
func (l *Limiter) Admit(ctx context.Context, loads []Load, numLater int) (n int, err error) {
	limit := len(loads)
	if l.Rate > 0 && !l.DryRun {
		limit = l.Burst(limit)
		if err := l.AwaitRate(ctx); err != nil {
			return 0, err
		}
	}
	for began := time.Now(); ; {
		if n, err = l.reserve(ctx, loads, limit, numLater); err != nil {
			return 0, err
		}
		if n > 0 {
			break
		}
		if err := await.Sleep(ctx, pollInterval(began)); err != nil {
			return 0, err
		}
	}
	l.Spend(n)
	return n, nil
}

// AwaitRate waits until the rate allows more messages. AwaitRate, Burst and Spend replace Admit for
// a caller that must wait before it reads its messages.
func (l *Limiter) AwaitRate(ctx context.Context) error {
	return cmp.Or(await.Sleep(ctx, time.Until(l.nextSendAt)), ctx.Err())
}

// Burst returns how many of n messages the rate allows at once.
func (l *Limiter) Burst(n int) int {
	if l.Rate == 0 {
		return n
	}
	return int(min(float64(n), max(l.Rate/10, 1)))
}

// Spend counts n messages towards the rate.
func (l *Limiter) Spend(n int) {
	if l.Rate > 0 {
		l.nextSendAt = time.Now().Add(time.Duration(float64(n) / l.Rate * float64(time.Second)))
	}
}

func pollInterval(began time.Time) time.Duration {
	return min(2*time.Millisecond+time.Since(began)/4, 250*time.Millisecond)
}

// reserve reserves room for loads[:limit] in order, and returns how many of the loads fit.
func (l *Limiter) reserve(ctx context.Context, loads []Load, limit, numLater int) (int, error) {
	measured := map[string]bool{}
	for n, load := range loads[:limit] {
		for _, name := range load.queues {
			q, err := l.queue(ctx, name)
			if err == nil && !measured[name] {
				err = q.measure(ctx, loads[n:], numLater)
				measured[name] = true
			}
			fits := false
			if err == nil {
				fits, err = q.hasRoomFor(load, n == 0)
			}
			if !fits && n > 0 {
				return n, nil // any error recurs in the next call, which starts with this message
			}
			if !fits {
				return 0, err
			}
		}
		for _, name := range load.queues {
			l.queues[name].reserve(load)
		}
	}
	return limit, nil
}

// Sent records that the admitted messages were published, and how many of them failed. atRisk has
// an error for each queue that may lose or has lost messages. Admit then refuses these queues.
func (l *Limiter) Sent(ctx context.Context, failed int) (atRisk []FullError, err error) {
	for _, q := range l.queues {
		err := q.verifyAfterSend(ctx, q.commitReserved()-failed)
		if full, ok := errors.AsType[FullError](err); ok {
			atRisk = append(atRisk, full)
		} else if err != nil {
			return atRisk, err
		}
	}
	return atRisk, nil
}

// queue returns the state of the named queue. The first call for a name loads the queue's limits.
func (l *Limiter) queue(ctx context.Context, name string) (q *queue, err error) {
	if l.session == nil {
		if l.session, err = session.Open(ctx, l.Client.Session, l.Client.Logger); err != nil {
			return nil, err
		}
		l.queues = map[string]*queue{}
	}
	if q = l.queues[name]; q == nil {
		q = &queue{limiter: l, name: name}
		if err := q.loadLimits(ctx); err != nil {
			return nil, err
		}
		l.queues[name] = q
	}
	// Refuse the queue even if it has been declared by now, because its limits were never loaded.
	if q.missing {
		return nil, ladder.ErrUnroutable
	}
	return q, nil
}

// reconnect replaces a connection that the broker has closed.
func (l *Limiter) reconnect(ctx context.Context) error {
	opened, err := session.Open(ctx, l.Client.Session, l.Client.Logger)
	if err != nil {
		return err
	}
	_ = l.session.Close(ctx)
	l.session = opened
	return nil
}

// ReportUnchecked adds a line to Unchecked, unless it is there already.
func (l *Limiter) ReportUnchecked(line string) {
	if line = "not checked: " + line; !slices.Contains(l.Unchecked, line) {
		l.Unchecked = append(l.Unchecked, line)
		if l.OnUnchecked != nil {
			l.OnUnchecked(line)
		}
	}
}

// Session returns the limiter's connection. It is nil until Admit has checked a queue.
func (l *Limiter) Session() *session.Session { return l.session }

// Close closes the limiter's connection.
func (l *Limiter) Close(ctx context.Context) error {
	if l.session == nil {
		return nil
	}
	return l.session.Close(ctx)
}
