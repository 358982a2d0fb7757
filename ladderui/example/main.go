// Command example serves the page of ladderui with sample traffic until you press Enter. It needs a
// broker with the management API:
//
//	export LADDER_AMQP_URL=amqp://localhost
//	export LADDER_MANAGEMENT_URL=http://guest:guest@localhost:15672
//	go run ./ladderui/example
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ladderui"
	"github.com/rabbitladder/ladder/ops"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second Ctrl-C ends the program at once
	go func() {
		_, _ = os.Stdin.Read(make([]byte, 1))
		stop()
	}()
	if err := run(ctx, os.Stdout, os.Getenv("LADDER_AMQP_URL"), os.Getenv("LADDER_MANAGEMENT_URL")); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, out io.Writer, url, managementURL string) error {
	l, err := ladder.New(ladder.Config{Name: "example", Unit: 250 * time.Millisecond, Levels: 12, Journal: true})
	if err != nil {
		return err
	}
	rabbit := &ladder.Connection{URLs: []string{url}, Logger: slog.New(slog.DiscardHandler)} // no logs, because messages fail on purpose
	operator, err := ops.New(ops.Config{Ladder: l, Connection: rabbit, ManagementURL: managementURL})
	if err != nil {
		return err
	}
	defer operator.Close()
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	consuming := make(chan error, len(services))
	for _, s := range services {
		go func() { consuming <- s.consume(ctx, l, rabbit, publisher) }()
	}
	// The page records who replays or drops messages. A real program returns the logged-in user.
	user := func(*http.Request) string { return "visitor" }
	err = ladderui.Serve(ctx, ladderui.Config{Operator: operator, User: user}, 0, func(address string) {
		fmt.Fprintf(out, "\nThe page shows an invented shop with some troubles:\n\n  %s?period=10m\n\nPress Enter to quit.\n", address)
	})
	stop()
	for range services {
		err = errors.Join(err, <-consuming)
	}
	cleanupCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
	defer cancel()
	err = errors.Join(err, publisher.Close(cleanupCtx))
	for _, s := range services {
		err = errors.Join(err, deleteQueues(cleanupCtx, operator, url, s.queue))
	}
	return errors.Join(err, operator.RemoveByForce(cleanupCtx))
}

func deleteQueues(ctx context.Context, operator *ops.Operator, url, queue string) error {
	conn, err := amqp.Dial(url)
	if err != nil {
		return err
	}
	defer conn.Close() //nolint:errcheck // an error here does not matter
	ch, err := conn.Channel()
	if err != nil {
		return err
	}
	// Delete the entry queue, which ladder puts in front of the consumer's queue. RemoveByForce
	// finds entry queues only with the management API.
	entry := operator.Ladder().EntryQueue(queue)
	for _, name := range []string{entry, operator.Ladder().String() + ".buffer." + queue} {
		if err := ch.ExchangeDelete(name, false, false); err != nil {
			return err
		}
	}
	for _, name := range []string{entry, queue, ladder.FailedQueue(queue)} {
		if _, err := ch.QueueDelete(name, false, false, false); err != nil {
			return err
		}
	}
	return operator.Resume(ctx, queue) // a visitor may have paused the queue
}
