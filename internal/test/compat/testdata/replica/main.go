// Command replica consumes four queues until its input ends. It shares a permanent queue and an
// auto-delete one with the other replicas. It also subscribes to the destination "broadcast" twice:
// with an auto-delete queue and a Consumer, and with an exclusive queue and its own loop.
//
// The command prints "ready" when it consumes all queues. For each message it prints the role of
// the queue, the ID and the Unix time in nanoseconds. It must compile with the last release.
package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"log"
	"os"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

var classic = amqp.Table{"x-queue-type": "classic"}

func main() {
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		defer stop()
		_, _ = io.Copy(io.Discard, os.Stdin)
	}()
	url := os.Getenv("LADDER_AMQP_URL")
	l := must(ladder.New(ladder.Config{Levels: 4, Unit: 100 * time.Millisecond}))
	connection := &ladder.Connection{URLs: []string{url}}
	own := must(amqp.Dial(url))
	defer own.Close()
	channel := must(own.Channel())

	var running sync.WaitGroup
	defer running.Wait()
	consume := func(role, queue, destination string) {
		config := ladder.ConsumerConfig{Connection: connection, Queue: queue, Destinations: []string{destination}}
		consumer := must(ladder.NewConsumer(l, config))
		running.Go(func() {
			check(consumer.Run(ctx, func(_ context.Context, d *ladder.Delivery) error {
				report(role, d.MessageId)
				return nil
			}))
		})
		select {
		case <-consumer.Ready():
		case <-ctx.Done():
		}
	}
	autoDelete := func(queue string) string {
		return must(channel.QueueDeclare(queue, true, true, false, false, classic)).Name
	}
	consume("permanent", "permanent", "permanent")
	consume("shared", autoDelete("shared"), "shared")
	consume("auto-delete", autoDelete("pod-"+rand.Text()), "broadcast")

	exclusive := must(channel.QueueDeclare("", false, false, true, false, classic)).Name
	check(l.BindTemporary(ctx, channel, exclusive, "broadcast"))
	deliveries := must(channel.Consume(exclusive, "", true, true, false, false, nil))
	go func() {
		for d := range deliveries {
			report("exclusive", d.MessageId)
		}
	}()
	fmt.Println("ready")
}

func report(role, id string) { fmt.Println(role, id, time.Now().UnixNano()) }

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
