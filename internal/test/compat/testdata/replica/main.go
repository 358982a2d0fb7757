// Command replica consumes three queues until its input ends. Each queue is bound to the destination
// of the same name. The command prints "ready" when it consumes all of them, and the ID of each
// message. It must compile with d8fc0df2.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"sync"
	"time"

	"github.com/rabbitladder/ladder"
)

var queues = map[string]map[string]any{
	"direct":      nil,
	"isolated":    nil,
	"short-lived": {"x-queue-type": "classic", "x-expires": time.Hour.Milliseconds()},
}

func main() {
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		defer stop()
		_, _ = io.Copy(io.Discard, os.Stdin)
	}()
	l, err := ladder.New(ladder.Config{Levels: 5, Unit: 100 * time.Millisecond})
	check(err)
	connection := &ladder.Connection{URLs: []string{os.Getenv("LADDER_AMQP_URL")}}
	var starting, running sync.WaitGroup
	for queue, arguments := range queues {
		consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
			Connection: connection, Queue: queue, Destinations: []string{queue}, QueueArguments: arguments,
		})
		check(err)
		running.Go(func() { check(consumer.Run(ctx, report)) })
		starting.Go(func() { <-consumer.Ready() })
	}
	go func() {
		starting.Wait()
		fmt.Println("ready")
	}()
	running.Wait()
}

func report(_ context.Context, d *ladder.Delivery) error {
	if d.Lateness < 0 {
		fmt.Println("EARLY")
	}
	fmt.Println(d.MessageId)
	return nil
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
