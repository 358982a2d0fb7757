package reader

import (
	"context"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// A Cursor knows how far a level must be read to get all "old" messages, which it had at the start.
// Normally these come first, so it is enough to count them.
//
// In a quorum queue of RabbitMQ 4.3, the reader's own copies and new messages overtake old ones
// with a lower priority. At any sign of that, the cursor goes on until only copies are left. It
// reads at most twice the initial length, not counting copies, so that publishers cannot keep it
// busy.
type Cursor struct {
	*Level
	Mark        string // the wire.HeaderPass of the copies that are made from this level
	CanOvertake bool
	Copies      int // unread copies that have come back to this level; the caller adds them

	began     time.Time
	read      int
	overtaken bool
}

// Next returns how many messages to read next, or 0 at the end.
func (c *Cursor) Next(ctx context.Context) int {
	if c.read == 0 {
		c.began = time.Now()
	}
	n := max(c.Length, 1) - c.read
	if c.overtaken {
		n = maxWindow
		state, err := broker.Count(ctx, c.Session, c.Queue)
		onlyCopiesLeft := err == nil && state.Messages <= c.Copies
		if c.read >= 2*c.Length || onlyCopiesLeft {
			return 0
		}
	}
	return n
}

// Admit counts a message. It returns false for a copy that must stay unacknowledged, so that the
// messages behind it can be read.
func (c *Cursor) Admit(raw *amqp.Delivery) bool {
	if c.CanOvertake && raw.Headers[wire.HeaderPass] == c.Mark {
		c.Copies--
		c.overtaken = true
		return false
	}
	c.read++
	if c.CanOvertake && !c.overtaken {
		c.overtaken = raw.Priority > 0 || session.HasZeroPriority(raw) || c.isNew(raw)
	}
	return true
}

// isNew reports whether a message's timestamp is between the start of reading and now.
func (c *Cursor) isNew(raw *amqp.Delivery) bool {
	return raw.Timestamp.After(c.began) && raw.Timestamp.Before(time.Now())
}
