// Package backpressure lets a replay send only as fast as the operator allows and the queues have room.
package backpressure

import (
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
	Site *broker.Client
	Rate float64 // messages a second; 0: no limit
	// Dry means that nothing is sent. The gate then never waits, and assumes that consumers make room.
	Dry bool
	// Indirect means that messages go to destinations. After their confirm, they can still be in an
	// entry queue.
	Indirect bool
	Unseen   []string     // what could not be checked
	OnUnseen func(string) // gets each new line of Unseen; can be nil

	// The gate has its own connection, because that of a reader is throttled during a batch.
	session    *session.Session
	queues     map[string]*queue
	nextSendAt time.Time // when the rate allows the next message
}

// LeastRate is the lowest Rate.
const LeastRate = 0.001

// A Load is what a message adds to its queues.
type Load struct {
	queues        []string
	body, headers int64 // bytes
}

// LoadOf returns the load of a message that is republished to some queues.
func LoadOf(d *amqp.Delivery, queues []string) Load {
	const replayHeaderBytes = 256 // headers of the replay
	msg := wire.PublishingOf(d)
	return Load{queues, int64(len(d.Body)), int64(wire.FrameSize(&msg) + replayHeaderBytes)}
}

// A FullError says why a queue cannot take a message.
type FullError struct{ queue, limits, reason string }

func (e FullError) Error() string {
	return fmt.Sprintf("%s has %s, and %s", e.queue, e.limits, e.reason)
}

// Admit waits until the first message may be sent, and returns how many may. more is how many can
// follow those in loads. Call Sent after sending them.
//
// A [FullError] or ladder.ErrUnroutable means that the first message must stay, and others may go.
func (l *Limiter) Admit(ctx context.Context, loads []Load, more int) (n int, err error) {
	limit := len(loads)
	if l.Rate > 0 && !l.Dry {
		limit = int(min(float64(limit), max(l.Rate/10, 1)))
		if err := await.Sleep(ctx, time.Until(l.nextSendAt)); err != nil {
			return 0, err
		}
	}
	for began := time.Now(); ; {
		if n, err = l.reserve(ctx, loads, limit, more); err != nil {
			return 0, err
		}
		if n > 0 {
			break
		}
		if err := await.Sleep(ctx, pollInterval(began)); err != nil {
			return 0, err
		}
	}
	if l.Rate > 0 {
		l.nextSendAt = time.Now().Add(time.Duration(float64(n) / l.Rate * float64(time.Second)))
	}
	return n, nil
}

// pollInterval returns how long to wait before a queue is counted again.
func pollInterval(began time.Time) time.Duration {
	return min(2*time.Millisecond+time.Since(began)/4, 250*time.Millisecond)
}

// reserve reserves room for the first messages, up to most, and returns their number.
func (l *Limiter) reserve(ctx context.Context, loads []Load, limit, more int) (int, error) {
	measured := map[string]bool{}
	for n, load := range loads[:limit] {
		for _, name := range load.queues {
			q, err := l.queue(ctx, name)
			if err == nil && !measured[name] {
				measured[name], err = true, q.measure(ctx, loads[n:], more)
			}
			fits := false
			if err == nil {
				fits, err = q.hasRoomFor(load, n == 0)
			}
			if !fits && n > 0 {
				return n, nil // an error comes again when this message is the first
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

// Sent notes that the admitted messages were confirmed, except for some that have failed. It
// returns the queues that may lose or have lost messages. They take no more.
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

// queue returns a queue with its limits.
func (l *Limiter) queue(ctx context.Context, name string) (q *queue, err error) {
	if l.session == nil {
		if l.session, err = session.Open(ctx, l.Site.Session, l.Site.Logger); err != nil {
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
	if q.missing { // if it is declared meanwhile, its limits are unknown
		return nil, ladder.ErrUnroutable
	}
	return q, nil
}

// Note adds something that could not be checked, once.
func (l *Limiter) Note(line string) {
	if line = "not checked: " + line; !slices.Contains(l.Unseen, line) {
		l.Unseen = append(l.Unseen, line)
		if l.OnUnseen != nil {
			l.OnUnseen(line)
		}
	}
}

// Session returns the gate's connection. It is nil until a message for a queue was admitted.
func (l *Limiter) Session() *session.Session { return l.session }

// Close closes the gate's connection.
func (l *Limiter) Close(ctx context.Context) error {
	if l.session == nil {
		return nil
	}
	return l.session.Close(ctx)
}
