package main

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

const (
	bodySize = 256
	window   = 1000 // outstanding confirms of a bare sender, the default of a Publisher
	prefetch = 1000
)

var errNacked = errors.New("nacked by the broker")

// A letter is a message with its exchange and routing key.
type letter struct {
	exchange, key string
	mandatory     bool
	publishing    amqp.Publishing
}

// stamped returns a message whose body begins with its due time in milliseconds, as in the ladder's
// header, and a number.
func stamped(due time.Time, n uint32) amqp.Publishing {
	body := make([]byte, bodySize)
	binary.BigEndian.PutUint64(body, uint64(due.UnixMilli()))
	binary.BigEndian.PutUint32(body[8:], n)
	return amqp.Publishing{DeliveryMode: amqp.Persistent, Body: body}
}

// unstamp parses the body of a stamped message.
func unstamp(body []byte) (due time.Time, n uint32) {
	return time.UnixMilli(int64(binary.BigEndian.Uint64(body))), binary.BigEndian.Uint32(body[8:])
}

// dial opens a connection with one channel. Closing the connection closes both.
func dial(url string) (*amqp.Connection, *amqp.Channel, error) {
	conn, err := amqp.Dial(url)
	if err != nil {
		return nil, nil, err
	}
	ch, err := conn.Channel()
	if err != nil {
		return nil, nil, errors.Join(err, conn.Close())
	}
	return conn, ch, nil
}

// with calls a function with a channel on a new connection.
func with(url string, use func(*amqp.Channel) error) error {
	conn, ch, err := dial(url)
	if err != nil {
		return err
	}
	return errors.Join(use(ch), conn.Close())
}

// stream sends letters until next returns false, and waits until the broker has confirmed all. It
// has at most most outstanding confirms. This is what one goroutine can do with amqp091-go alone.
func stream(ctx context.Context, ch *amqp.Channel, most int, next func() (letter, bool, error)) error {
	if err := ch.Confirm(false); err != nil {
		return err
	}
	outstanding := make(chan *amqp.DeferredConfirmation, most) // used as a queue by this goroutine only
	settle := func() error {
		acked, err := (<-outstanding).WaitContext(ctx)
		if err == nil && !acked {
			err = errNacked
		}
		return err
	}
	for {
		if len(outstanding) == most { // before next, which stamps the letter with the current time
			if err := settle(); err != nil {
				return err
			}
		}
		m, more, err := next()
		if err != nil {
			return err
		}
		if !more {
			break
		}
		confirm, err := ch.PublishWithDeferredConfirmWithContext(ctx, m.exchange, m.key, m.mandatory, false, m.publishing)
		if err != nil {
			return err
		}
		outstanding <- confirm
	}
	for len(outstanding) > 0 {
		if err := settle(); err != nil {
			return err
		}
	}
	return nil
}

// concurrently calls do with 0 to times-1 from several goroutines. It returns one of the errors, if
// any.
func concurrently(goroutines, times int, do func(i int) error) error {
	work, failed := make(chan int), make(chan error, 1)
	var working sync.WaitGroup
	for range goroutines {
		working.Go(func() {
			for i := range work {
				if err := do(i); err != nil {
					select {
					case failed <- err:
					default:
					}
				}
			}
		})
	}
	for i := range times {
		work <- i
	}
	close(work)
	working.Wait()
	close(failed)
	return <-failed
}

// together runs functions concurrently, and waits for all. The first error ends the context of the
// others, and is the result.
func together(ctx context.Context, functions ...func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var running sync.WaitGroup
	for _, f := range functions {
		running.Go(func() {
			if err := f(ctx); err != nil {
				cancel(err)
			}
		})
	}
	running.Wait()
	return context.Cause(ctx)
}

// A sink consumes a queue that a system delivers to.
type sink struct {
	conn       *amqp.Connection
	ch         *amqp.Channel
	deliveries <-chan amqp.Delivery
}

func openSink(url string) (*sink, error) { return openSinkOf(url, sinkName) }

func openSinkOf(url, queue string) (*sink, error) {
	conn, ch, err := dial(url)
	if err != nil {
		return nil, err
	}
	if err := ch.Qos(prefetch, 0, false); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	deliveries, err := ch.Consume(queue, "", false, false, false, false, nil)
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return &sink{conn: conn, ch: ch, deliveries: deliveries}, nil
}

// take calls got for each message until got returns false. It acknowledges fifty messages at a
// time.
func (s *sink) take(ctx context.Context, got func(body []byte, at time.Time) bool) error {
	const perAck = 50
	for n := 1; ; n++ {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case d, ok := <-s.deliveries:
			if !ok {
				return errors.New("the consumer's channel was closed")
			}
			more := got(d.Body, time.Now())
			if !more || n%perAck == 0 {
				if err := d.Ack(true); err != nil {
					return fmt.Errorf("acknowledging: %w", err)
				}
			}
			if !more {
				return nil
			}
		}
	}
}

func (s *sink) close() error { return s.conn.Close() }

// sinks consume several queues, each on its own connection.
type sinks []*sink

func openSinks(url string, queues []string) (sinks, error) {
	var all sinks
	for _, queue := range queues {
		s, err := openSinkOf(url, queue)
		if err != nil {
			return nil, errors.Join(err, all.close())
		}
		all = append(all, s)
	}
	return all, nil
}

// take calls got for each message until got returns false once. The calls for different queues are
// concurrent.
func (all sinks) take(ctx context.Context, got func(body []byte, at time.Time) bool) error {
	errEnough := errors.New("enough messages")
	var takers []func(context.Context) error
	for _, s := range all {
		takers = append(takers, func(ctx context.Context) error { return cmp.Or(s.take(ctx, got), errEnough) })
	}
	if err := together(ctx, takers...); !errors.Is(err, errEnough) {
		return err
	}
	return nil
}

func (all sinks) close() error {
	var errs []error
	for _, s := range all {
		errs = append(errs, s.close())
	}
	return errors.Join(errs...)
}
