// Command stored opens the messages and timers that another version left, and leaves new ones:
//
//	stored [-open ROUND] [-leave ROUND] PART...
//
// A part is a key of configs. A round is any word; it is stored with the data. The command prints
// one line for each thing that it finds. It must compile with every release.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"sync"
	"time"

	"github.com/rabbitladder/ladder"
)

const (
	short    = 2 * time.Second  // ends during a test
	long     = 20 * time.Minute // outlasts a test, even in its first level
	patience = time.Minute
)

var configs = map[string]ladder.Config{
	"default": {},
	"levels":  {Name: "levels", Levels: 12},
	"classic": {Name: "classic", Levels: 12, QueueType: ladder.Classic},
	"unit":    {Name: "unit", Levels: 8, Unit: 5 * time.Second},
	"celery":  {Format: ladder.FormatCelery, Name: "shop"},
	"nsb":     {Format: ladder.FormatNServiceBusV2},
	"timers":  {Name: "timers", Levels: 1},
}

// A store is a part with other data than the messages of leaveMessages.
type store interface {
	open(context.Context)
	leave(context.Context)
}

var stores = map[string]func(context.Context, *part) store{
	"timers": func(ctx context.Context, p *part) store { return newTimers(ctx, p) },
}

var (
	opened = flag.String("open", "", "the round to open")
	left   = flag.String("leave", "", "the round to leave")
)

// A part is a ladder with a publisher and one consumer's queue.
type part struct {
	name, queue, destination string
	ladder                   *ladder.Ladder
	connection               *ladder.Connection
	publisher                *ladder.Publisher
}

func main() {
	log.SetFlags(log.Lshortfile)
	flag.Parse()
	var parts sync.WaitGroup
	for _, name := range flag.Args() {
		parts.Go(func() { run(context.Background(), name) })
	}
	parts.Wait()
}

func run(ctx context.Context, name string) {
	p := &part{name: name, queue: "mailer-" + name, destination: "welcome-" + name, ladder: must(ladder.New(configs[name]))}
	p.connection = &ladder.Connection{URLs: []string{os.Getenv("LADDER_AMQP_URL")}, DialTimeout: patience, SetupTimeout: 3 * patience}
	p.publisher = must(ladder.NewPublisher(p.ladder, ladder.PublisherConfig{Connection: p.connection, Timeout: 3 * patience}))
	check(p.publisher.Ping(ctx))
	open, leave := p.openMessages, p.leaveMessages
	if create := stores[name]; create != nil {
		s := create(ctx, p)
		open, leave = s.open, s.leave
	}
	if *opened != "" {
		open(ctx)
	}
	if *left != "" {
		leave(ctx)
	}
	check(p.publisher.Close(ctx))
}

func (p *part) report(format string, args ...any) {
	fmt.Println(p.name + ": " + fmt.Sprintf(format, args...))
}

// consume starts a consumer and calls then. It stops the consumer after count messages, or when its
// patience ends. Handlers return only after that, so the consumer never gets its retries.
func (p *part) consume(ctx context.Context, count int, retry time.Duration, handle func(*ladder.Delivery) error, then func()) {
	consumer := must(ladder.NewConsumer(p.ladder, ladder.ConsumerConfig{
		Connection: p.connection, Queue: p.queue, Destinations: []string{p.destination},
		Retry: ladder.FixedSteps{retry}, ShutdownTimeout: patience,
	}))
	running, stop := context.WithCancel(ctx)
	arrived := make(chan struct{}, 100)
	var consuming sync.WaitGroup
	defer consuming.Wait()
	defer stop()
	consuming.Go(func() {
		check(consumer.Run(running, func(_ context.Context, d *ladder.Delivery) error {
			err := handle(d)
			arrived <- struct{}{}
			<-running.Done()
			return err
		}))
	})
	<-consumer.Ready()
	then()
	for range count {
		select {
		case <-arrived:
		case <-time.After(patience):
			return
		}
	}
}

func check(err error) {
	if err != nil {
		_ = log.Output(2, err.Error())
		os.Exit(1)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
