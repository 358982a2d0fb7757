package brokertest

import (
	"context"
	"math"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// StandInTag begins the consumer tags of a stand-in.
const StandInTag = "stand-in"

// standIn plays the part of RabbitMQ 4.4 for a ladder until ctx ends. It consumes the holding
// queues, and rejects each message when RabbitMQ 4.4 would dead-letter it. AMQP can neither count
// nor read such a message meanwhile. The management API counts it as unacknowledged, not as
// delayed. It connects to any of the URLs, and again after a failure.
func standIn(ctx context.Context, urls []string, ladder string) {
	queues := []string{ladder + ".hold-echo"}
	for i := range 8 {
		queues = append(queues, ladder+".hold-"+strconv.Itoa(i))
	}
	for i := 0; ctx.Err() == nil; i++ {
		if conn, err := amqp.DialConfig(urls[i%len(urls)], amqp.Config{Dial: amqp.DefaultDial(dialTimeout)}); err == nil {
			holdAll(ctx, conn, queues)
		}
		sleep(ctx, pollInterval)
	}
}

// holdAll holds the messages of the queues until ctx or the connection ends. Missing queues take
// turns, because the broker logs each attempt. The first queue gets every other turn: an echo that
// the stand-in misses is early.
func holdAll(ctx context.Context, conn *amqp.Connection, queues []string) {
	var holding sync.WaitGroup
	defer holding.Wait()
	stop := context.AfterFunc(ctx, func() { _ = conn.CloseDeadline(time.Now().Add(dialTimeout)) })
	defer stop()
	consumed := make([]atomic.Bool, len(queues))
	consume := func(i int) {
		if consumed[i].Load() {
			return
		}
		ch, deliveries, err := subscribe(conn, queues[i])
		if err != nil {
			sleep(ctx, pollInterval)
			return
		}
		consumed[i].Store(true)
		holding.Go(func() {
			hold(ctx, deliveries)
			_ = ch.Close() // it stays open when its queue is deleted
			consumed[i].Store(false)
		})
	}
	for ; !conn.IsClosed(); time.Sleep(pollInterval / 10) {
		for i := 1; i < len(queues) && !conn.IsClosed(); i++ {
			consume(0)
			consume(i)
		}
	}
}

func subscribe(conn *amqp.Connection, queue string) (*amqp.Channel, <-chan amqp.Delivery, error) {
	ch, err := conn.Channel()
	if err != nil {
		return nil, nil, err
	}
	if err := ch.Qos(math.MaxUint16, 0, false); err != nil {
		return nil, nil, err
	}
	deliveries, err := ch.Consume(queue, StandInTag, false, false, false, false, nil)
	return ch, deliveries, err
}

// hold keeps each message until the instant in its header. The message then waits in line until it
// expires, and delays those behind it. Messages whose instant had passed on arrival have a second
// line.
func hold(ctx context.Context, deliveries <-chan amqp.Delivery) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var held, plain line
	for d := range deliveries {
		ttl, err := strconv.ParseInt(d.Expiration, 10, 64)
		if err != nil {
			continue // it never expires
		}
		instant, _ := d.Headers["x-opt-delivery-time"].(int64)
		due, expiry := time.UnixMilli(instant), time.Now().Add(time.Duration(ttl)*time.Millisecond)
		if d.Redelivered {
			expiry = due // its arrival is unknown
		}
		if time.Until(due) <= 0 {
			plain.join(ctx, d, expiry)
			continue
		}
		go func() {
			if sleep(ctx, time.Until(due)) {
				held.join(ctx, d, expiry)
			}
		}()
	}
}

// A line rejects messages in their order, each when it has expired.
type line struct {
	mu   sync.Mutex
	last chan struct{} // closed when the last message has left
}

func (l *line) join(ctx context.Context, d amqp.Delivery, expiry time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	before, left := l.last, make(chan struct{})
	l.last = left
	go func() {
		defer close(left)
		if before != nil {
			<-before
		}
		if sleep(ctx, time.Until(expiry)) {
			_ = d.Reject(false) // after an error the broker delivers it again
		}
	}()
}

// sleep returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
