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
	session *session.Session
	queues  map[string]*queue
	next    time.Time // when the rate allows the next message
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
	const added = 256 // headers of the replay
	msg := wire.PublishingOf(d)
	return Load{queues, int64(len(d.Body)), int64(wire.FrameSize(&msg) + added)}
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
func (g *Limiter) Admit(ctx context.Context, loads []Load, more int) (n int, err error) {
	most := len(loads)
	if g.Rate > 0 && !g.Dry {
		most = int(min(float64(most), max(g.Rate/10, 1)))
		if err := await.Sleep(ctx, time.Until(g.next)); err != nil {
			return 0, err
		}
	}
	for began := time.Now(); ; {
		if n, err = g.fit(ctx, loads, most, more); err != nil {
			return 0, err
		}
		if n > 0 {
			break
		}
		if err := await.Sleep(ctx, pause(began)); err != nil {
			return 0, err
		}
	}
	if g.Rate > 0 {
		g.next = time.Now().Add(time.Duration(float64(n) / g.Rate * float64(time.Second)))
	}
	return n, nil
}

// pause returns how long to wait before a queue is counted again.
func pause(began time.Time) time.Duration {
	return min(2*time.Millisecond+time.Since(began)/4, 250*time.Millisecond)
}

// fit reserves room for the first messages, up to most, and returns their number.
func (g *Limiter) fit(ctx context.Context, loads []Load, most, more int) (int, error) {
	measured := map[string]bool{}
	for n, load := range loads[:most] {
		for _, name := range load.queues {
			q, err := g.queue(ctx, name)
			if err == nil && !measured[name] {
				measured[name], err = true, q.measure(ctx, loads[n:], more)
			}
			fits := false
			if err == nil {
				fits, err = q.takes(load, n == 0)
			}
			if !fits && n > 0 {
				return n, nil // an error comes again when this message is the first
			}
			if !fits {
				return 0, err
			}
		}
		for _, name := range load.queues {
			g.queues[name].reserve(load)
		}
	}
	return most, nil
}

// Sent notes that the admitted messages were confirmed, except for some that have failed. It
// returns the queues that may lose or have lost messages. They take no more.
func (g *Limiter) Sent(ctx context.Context, failed int) (endangered []FullError, err error) {
	for _, q := range g.queues {
		err := q.follow(ctx, q.sent()-failed)
		if full, ok := errors.AsType[FullError](err); ok {
			endangered = append(endangered, full)
		} else if err != nil {
			return endangered, err
		}
	}
	return endangered, nil
}

// queue returns a queue with its limits.
func (g *Limiter) queue(ctx context.Context, name string) (q *queue, err error) {
	if g.session == nil {
		if g.session, err = session.Open(ctx, g.Site.Session, g.Site.Logger); err != nil {
			return nil, err
		}
		g.queues = map[string]*queue{}
	}
	if q = g.queues[name]; q == nil {
		q = &queue{gate: g, name: name}
		if err := q.learn(ctx); err != nil {
			return nil, err
		}
		g.queues[name] = q
	}
	if q.missing { // if it is declared meanwhile, its limits are unknown
		return nil, ladder.ErrUnroutable
	}
	return q, nil
}

// Note adds something that could not be checked, once.
func (g *Limiter) Note(unseen string) {
	if unseen = "not checked: " + unseen; !slices.Contains(g.Unseen, unseen) {
		g.Unseen = append(g.Unseen, unseen)
		if g.OnUnseen != nil {
			g.OnUnseen(unseen)
		}
	}
}

// Session returns the gate's connection. It is nil until a message for a queue was admitted.
func (g *Limiter) Session() *session.Session { return g.session }

// Close closes the gate's connection.
func (g *Limiter) Close(ctx context.Context) error {
	if g.session == nil {
		return nil
	}
	return g.session.Close(ctx)
}
