package journal

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/table"
)

// offsetKey names both the consumer argument that says where to start reading, and the header that
// has a delivery's offset.
const offsetKey = "x-stream-offset"

const (
	// prefetch is how many messages a reader has in memory.
	prefetch = 200
	// emptyStreamTimeout is how long a reader waits for a first delivery before it asks the broker
	// whether the stream is empty.
	emptyStreamTimeout = time.Second
)

// A Reader reads a stream on a session's channel. It needs only read permission. Close the session
// after an error.
type Reader struct {
	Session *session.Session
	Stream  string
	// Timeout limits each wait for the broker.
	Timeout time.Duration
}

// A Span is an inclusive range of stream offsets. It is empty if First is greater than Last.
type Span struct{ First, Last int64 }

// Span returns the offsets of the messages that were written since the given time. The zero time
// selects all messages.
//
// A stream does not tell a consumer where the stream ends. Span therefore starts two consumers,
// cancels both, and looks at what they have received. The tail consumer starts at "last", and gets
// the whole last chunk before the broker confirms the cancellation. The head consumer starts at the
// given time. The broker serves all consumers of a channel together, so the head consumer has also
// received its first message by the time of the cancellation, unless the span is empty.
func (r *Reader) Span(ctx context.Context, since time.Time) (Span, error) {
	from := amqp.Table{offsetKey: "first"}
	if since.Unix() > 0 {
		from[offsetKey] = since
	}
	head, err := r.subscribe(ctx, "head", 1, from)
	if err != nil {
		return Span{}, err
	}
	tail, err := r.subscribe(ctx, "tail", math.MaxUint16, amqp.Table{offsetKey: "last"})
	if err != nil {
		return Span{}, err
	}
	last, err := r.awaitFirstOffset(ctx, tail)
	if err == nil {
		err = r.cancel(ctx, "tail", "head")
	}
	if err != nil {
		return Span{}, err
	}
	first := int64(math.MaxInt64)
	for d := range tail {
		last = max(last, offsetOf(&d))
	}
	for d := range head {
		first = min(first, offsetOf(&d))
	}
	if r.Session.Channel.IsClosed() { // the loops above may have ended early
		return Span{}, r.dropSession()
	}
	return Span{min(first, last+1), last}, nil
}

// awaitFirstOffset returns the offset of the first delivery, or -1 if the stream is empty. If
// nothing arrives, the broker's message count shows whether the stream is empty or only slow. The
// count is only a fallback, because it is some seconds old.
func (r *Reader) awaitFirstOffset(ctx context.Context, deliveries <-chan amqp.Delivery) (int64, error) {
	d, err := r.next(ctx, deliveries, time.After(emptyStreamTimeout))
	if errors.Is(err, errNoDelivery) {
		var state amqp.Queue
		err = r.call(ctx, func(ch *amqp.Channel) (err error) {
			state, err = ch.QueueDeclarePassive(r.Stream, true, false, false, false, nil)
			return err
		})
		if err != nil || state.Messages == 0 {
			return -1, err
		}
		d, err = r.next(ctx, deliveries, time.After(r.Timeout))
	}
	return offsetOf(&d), err
}

// Read calls f with each message in the span. Messages that the stream has discarded are skipped.
func (r *Reader) Read(ctx context.Context, span Span, f func(offset int64, body []byte) error) error {
	if span.First > span.Last {
		return nil
	}
	deliveries, err := r.subscribe(ctx, "read", prefetch, amqp.Table{offsetKey: span.First})
	if err != nil {
		return err
	}
	timeout := time.NewTimer(r.Timeout)
	defer timeout.Stop()
	const ackEvery = prefetch / 4
	offset := int64(-1)
	for count := 1; offset < span.Last; count++ {
		timeout.Reset(r.Timeout)
		d, err := r.next(ctx, deliveries, timeout.C)
		if err != nil {
			return err
		}
		if count%ackEvery == 0 && d.Ack(true) != nil {
			return r.dropSession()
		}
		offset = offsetOf(&d)
		if err := f(offset, d.Body); err != nil {
			return errors.Join(err, r.cancel(ctx, "read"))
		}
	}
	return r.cancel(ctx, "read")
}

var errNoDelivery = errors.New("the stream delivers nothing: it may lack a majority of its replicas")

func (r *Reader) next(ctx context.Context, deliveries <-chan amqp.Delivery, timeout <-chan time.Time) (amqp.Delivery, error) {
	select {
	case d, open := <-deliveries:
		switch {
		case open:
			return d, nil
		case r.Session.Channel.IsClosed():
			return d, r.dropSession()
		}
		return d, fmt.Errorf("%w: the stream was deleted or restarted while it was read", session.ErrMissing)
	case <-timeout:
		return amqp.Delivery{}, errNoDelivery
	case <-ctx.Done():
		return amqp.Delivery{}, context.Cause(ctx)
	}
}

func (r *Reader) subscribe(ctx context.Context, tag string, count int, from amqp.Table) (deliveries <-chan amqp.Delivery, err error) {
	err = r.call(ctx, func(ch *amqp.Channel) (err error) {
		if err = ch.Qos(count, 0, false); err == nil {
			deliveries, err = ch.Consume(r.Stream, tag, false, false, false, false, from)
		}
		return err
	})
	return deliveries, err
}

func (r *Reader) cancel(ctx context.Context, tags ...string) error {
	return r.call(ctx, func(ch *amqp.Channel) error {
		for _, tag := range tags {
			if err := ch.Cancel(tag, false); err != nil {
				return err
			}
		}
		return nil
	})
}

func (r *Reader) call(ctx context.Context, f func(*amqp.Channel) error) error {
	ctx, cancel := deadline.Within(ctx, r.Timeout)
	defer cancel()
	return session.Explain(r.Session.Call(ctx, func() error { return f(r.Session.Channel) }))
}

func (r *Reader) dropSession() error {
	r.Session.Drop(amqp.ErrClosed)
	return session.NotConnected(r.Session.Err())
}

func offsetOf(d *amqp.Delivery) int64 {
	offset, _ := table.Integer(d.Headers[offsetKey])
	return offset
}
