// Command quickstart sends three dozen messages with different delays through one ladder, all at
// once, and prints how late each of them arrives.
//
//	LADDER_AMQP_URL=amqp://guest:guest@127.0.0.1:5672/ go run ./examples/quickstart
//
// This file shows what an application does: declare, bind, publish, consume, remove. The other
// files are only for the demonstration: messages.go chooses the delays, objects.go counts the
// objects on the broker, and table.go prints the results.
package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

const (
	defaultURL  = "amqp://guest:guest@127.0.0.1:5672/" //nolint:gosec // RabbitMQ's default
	destination = "quickstart.message"

	// patience is how late a message may be before it counts as missing.
	patience = 6 * time.Second
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop)           // a second Ctrl-C ends the program at once
	slog.SetLogLoggerLevel(slog.LevelWarn) // the library logs each connection
	url := os.Getenv("LADDER_AMQP_URL")
	if url == "" {
		url = defaultURL
	}
	err := run(ctx, os.Stdout, url, os.Getenv("LADDER_MANAGEMENT_URL"))
	if ctx.Err() != nil {
		err = errors.New("interrupted")
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "quickstart:", err)
		os.Exit(1)
	}
}

// run returns an error if a message was early or did not arrive.
func run(ctx context.Context, out io.Writer, url, managementURL string) error {
	conn, err := connect(url)
	if err != nil {
		return err
	}
	defer conn.Close() //nolint:errcheck // an error here does not matter

	// Eight levels with a unit of 100 ms: queues that hold messages for 0.1, 0.2, 0.4 ... 12.8 s,
	// for delays of up to 25.5 s. The random name lets two of these programs run at the same time.
	// An application uses a fixed name.
	l, err := ladder.New(ladder.Config{
		Name:    "quickstart-" + strings.ToLower(rand.Text()[:4]),
		Unit:    100 * time.Millisecond,
		Levels:  8,
		Journal: true, // consumers note failed attempts in a stream
	})
	if err != nil {
		return err
	}

	queue := l.String() + ".inbox"
	defer tearDown(conn, l, queue) //nolint:contextcheck // it must run after an interruption too

	// A publisher declares the ladder when it connects.
	rabbit := &ladder.Connection{URLs: []string{url}}
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	if err != nil {
		return err
	}
	defer publisher.Close(context.WithoutCancel(ctx)) //nolint:errcheck // all messages are confirmed by then

	// A consumer declares its queue and binds it to its destinations. It also declares a queue for
	// failed messages, which examples/retry demonstrates. Messages that fall due before a queue is
	// bound are parked, so the program waits for the consumer. An application needs no such wait if
	// its queues exist from an earlier run.
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection:   rabbit,
		Queue:        queue,
		Destinations: []string{destination},
	})
	if err != nil {
		return err
	}
	arrivals := make(chan arrival)
	consuming, stopConsuming := context.WithCancel(ctx)
	consumed := make(chan error, 1)
	go func() {
		defer close(consumed)
		consumed <- consumer.Run(consuming, func(_ context.Context, d *ladder.Delivery) error {
			select {
			case arrivals <- newArrival(l, d):
				return nil // acknowledges the message
			case <-consuming.Done():
				return consuming.Err() // the message is retried through the ladder
			}
		})
	}()
	defer func() {
		stopConsuming()
		for range consumed { // until Run has returned
		}
	}()
	select {
	case <-consumer.Ready():
	case err := <-consumed:
		return errors.Join(ctx.Err(), err)
	}

	messages, err := plan(l)
	if err != nil {
		return err
	}
	before := countObjects(ctx, l, url, managementURL)
	t := newTable(out, l)
	t.ladder(conn, url)
	t.plan(messages)

	start := time.Now()
	if err := publishAll(ctx, publisher, messages); err != nil {
		return err
	}
	t.published(len(messages), time.Since(start))

	if err := receive(ctx, t, messages, arrivals, consumed); err != nil {
		return err
	}
	ch, err := conn.Channel()
	if err != nil {
		return err
	}
	parked, err := ch.QueueDeclarePassive(l.ParkingQueue(), true, false, false, false, nil)
	if err != nil {
		return err
	}
	return t.summary(messages, parked.Messages, before, countObjects(ctx, l, url, managementURL))
}

// connect opens a plain connection, to check that there is a broker, to read the length of the
// parking queue, and to clean up.
func connect(url string) (*amqp.Connection, error) {
	uri, err := amqp.ParseURI(url)
	if err != nil {
		// The parser's error can contain the password.
		return nil, errors.New("LADDER_AMQP_URL is not an AMQP URL such as amqp://user:password@host:5672/vhost")
	}
	conn, err := amqp.DialConfig(url, amqp.Config{Dial: amqp.DefaultDial(5 * time.Second)})
	if err != nil {
		return nil, fmt.Errorf("cannot connect to a broker at %s: %w\nstart RabbitMQ there, set LADDER_AMQP_URL, or run make demo, which starts a broker",
			net.JoinHostPort(uri.Host, strconv.Itoa(uri.Port)), err)
	}
	return conn, nil
}

// publishAll publishes all messages at the same time and waits until the broker has confirmed them.
func publishAll(ctx context.Context, publisher *ladder.Publisher, messages []*message) error {
	confirmed := make(chan error)
	for _, m := range messages {
		m.sent = time.Now()
		go func() {
			msg := amqp.Publishing{MessageId: m.id, ContentType: "text/plain", Body: []byte("hello from " + m.id)}
			if m.absolute {
				confirmed <- publisher.PublishAt(ctx, destination, m.sent.Add(m.delay), msg)
			} else {
				confirmed <- publisher.PublishDelayed(ctx, destination, m.delay, msg)
			}
		}()
	}
	var errs []error
	for range messages {
		errs = append(errs, <-confirmed)
	}
	return errors.Join(errs...)
}

// receive prints each message as it arrives. It returns when all have arrived or the time is up.
func receive(ctx context.Context, t *table, messages []*message, arrivals <-chan arrival, consumed <-chan error) error {
	byID := map[string]*message{}
	var longest time.Duration
	for _, m := range messages {
		byID[m.id] = m
		longest = max(longest, m.delay)
	}
	timeUp := time.After(longest + patience)
	for missing := len(messages); ; {
		select {
		case a := <-arrivals:
			m := byID[a.id]
			if m == nil {
				continue // not from this program
			}
			m.take(a)
			t.arrived(m)
			if m.arrivals == 1 {
				missing--
			}
			if missing == 0 {
				timeUp = time.After(300 * time.Millisecond) // wait for duplicates
			}
		case err := <-consumed:
			return errors.Join(ctx.Err(), err)
		case <-ctx.Done():
			return ctx.Err()
		case <-timeUp:
			return nil
		}
	}
}

// tearDown removes the queues, and the ladder with its journal and the messages that still wait.
func tearDown(conn *amqp.Connection, l *ladder.Ladder, queue string) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	ch, err := conn.Channel()
	if err == nil {
		err = errors.Join(l.Remove(ctx, ch, ladder.Force()), ch.ExchangeDelete(l.EntryQueue(queue), false, false),
			ch.ExchangeDelete(l.String()+".buffer."+queue, false, false))
		for _, name := range []string{l.EntryQueue(queue), queue, ladder.FailedQueue(queue)} {
			_, failed := ch.QueueDelete(name, false, false, false)
			err = errors.Join(err, failed)
		}
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "quickstart: %s was not removed: %v\n", l, err)
	}
}
