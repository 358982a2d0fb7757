// Command keyed consumes a queue with customer keys until its input ends. A message's key is the
// first word of its body, and the key "down" is unavailable for five seconds from its first call.
// The command prints a line for each handled message. It must compile with d8fc0df2 and each later
// release.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/rabbitladder/ladder"
)

func main() {
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		defer stop()
		_, _ = io.Copy(io.Discard, os.Stdin)
	}()
	l, err := ladder.New(ladder.Config{Levels: 4, Journal: true})
	check(err)
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection: &ladder.Connection{URLs: []string{os.Getenv("LADDER_AMQP_URL")}},
		Queue:      "mailer", MaxAge: time.Hour, Key: keyOf,
	})
	check(err)
	go func() {
		<-consumer.Ready()
		fmt.Println("note: ready")
	}()
	check(consumer.Run(ctx, handle))
}

func keyOf(d *ladder.Delivery) string {
	key, _, _ := strings.Cut(string(d.Body), " ")
	return key
}

var recovery = sync.OnceValue(func() time.Time { return time.Now().Add(5 * time.Second) })

func handle(_ context.Context, d *ladder.Delivery) error {
	if strings.HasPrefix(string(d.Body), "down") && time.Now().Before(recovery()) {
		return ladder.Unavailable(errors.New("503"))
	}
	time.Sleep(200 * time.Millisecond)
	fmt.Printf("mailer: handled %q\n", d.Body)
	return nil
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
