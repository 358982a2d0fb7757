// Command earliest does what `stored -leave 1 PART...` does, with the API of commit db53ccf.
package main

import (
	"context"
	"errors"
	"log"
	"os"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

const short, long, patience = 2 * time.Second, 20 * time.Minute, 3 * time.Minute

var configs = map[string]ladder.Config{
	"default": {},
	"levels":  {Name: "levels", Levels: 12, Layout: ladder.Chain},
	"classic": {Name: "classic", Levels: 12, QueueType: ladder.Classic},
	"unit":    {Name: "unit", Levels: 8, Unit: 5 * time.Second},
	"celery":  {Format: ladder.FormatCelery, Name: "shop"},
	"nsb":     {Format: ladder.FormatNServiceBusV2},
}

var (
	urls       = []string{os.Getenv("LADDER_AMQP_URL")}
	connection = ladder.ConnectionConfig{DialTimeout: patience, SetupTimeout: patience}
)

func main() {
	var parts sync.WaitGroup
	for _, name := range os.Args[1:] {
		parts.Go(func() { leave(context.Background(), name) })
	}
	parts.Wait()
}

func leave(ctx context.Context, name string) {
	l, err := ladder.New(configs[name])
	check(err)
	publisher, err := ladder.NewPublisher(ctx, l, ladder.PublisherConfig{URLs: urls, Connection: connection})
	check(err)
	publish := func(destination, state string, delay, due time.Duration) {
		id := "1 " + state
		check(os.WriteFile(name+" "+state, []byte(id), 0o600))
		check(publisher.PublishDelayed(ctx, destination+"-"+name, delay, amqp.Publishing{
			MessageId: id, ContentType: "text/plain", Body: []byte(state),
			Headers: amqp.Table{"round": "1", "stored-due": time.Now().Add(due).Format(time.RFC3339Nano)},
		}))
	}
	fail(ctx, l, name, long, ladder.Permanent(errors.New("no such customer")), func() { publish("welcome", "failed", 0, 0) })
	fail(ctx, l, name, long, errors.New("busy"), func() { publish("welcome", "retried late", 0, long) })
	fail(ctx, l, name, short, errors.New("busy"), func() { publish("welcome", "retried soon", 0, short) })
	publish("welcome", "due", 0, 0)
	publish("welcome", "waiting long", long, long)
	publish("welcome", "waiting briefly", short, short)
	if l.Config().Format == ladder.FormatLadder {
		publish("unbound", "parked", 0, 0)
	}
	check(publisher.Close(ctx))
}

// fail runs a consumer for one message, whose handler returns failure.
func fail(ctx context.Context, l *ladder.Ladder, name string, retry time.Duration, failure error, publish func()) {
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		URLs: urls, Connection: connection, Queue: "mailer-" + name, Destinations: []string{"welcome-" + name},
		Retry: ladder.FixedSteps{retry}, ShutdownTimeout: patience,
	})
	check(err)
	running, stop := context.WithCancel(ctx)
	defer stop()
	var consuming sync.WaitGroup
	consuming.Go(func() {
		check(consumer.Run(running, func(context.Context, *ladder.Delivery) error {
			stop()
			return failure
		}))
	})
	<-consumer.Ready()
	publish()
	consuming.Wait()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
