package main

import (
	"context"
	"errors"
	"os"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

// origin publishes as a second user, because a consumer needs no proof to keep its own name.
type origin struct {
	*part
	url, user string
}

func newOrigin(_ context.Context, p *part) store {
	url := os.Getenv("SECOND_USER_URL")
	return origin{p, url, must(amqp.ParseURI(url)).Username}
}

// leave leaves two retries and a failed message, which came from an exchange outside the ladder.
func (o origin) leave(ctx context.Context) {
	connection := must(amqp.Dial(o.url))
	defer connection.Close()
	channel := must(connection.Channel())
	must(channel.QueueDeclare("inbox", true, false, false, false, amqp.Table{
		"x-message-ttl": int64(0), "x-dead-letter-exchange": "amq.topic", "x-dead-letter-routing-key": "order.expired",
	}))
	o.consume(ctx, 3, short, func(d *ladder.Delivery) error {
		if string(d.Body) == "failed" {
			return ladder.Permanent(errors.New("no such customer"))
		}
		return errors.New("busy")
	}, func() {
		check(channel.QueueBind(o.queue, "order.*", "amq.topic", false, nil))
		check(channel.Publish("", "inbox", false, false, amqp.Publishing{Body: []byte("expired")}))
		for _, state := range []string{"retried", "failed"} {
			check(channel.Publish("amq.topic", "order.created", false, false, amqp.Publishing{
				Body: []byte(state), UserId: o.user, Priority: 3, Headers: amqp.Table{"CC": []any{"audit"}},
			}))
		}
	})
}

// open reports where each message came from. A handler does not see CC, so each fails once more,
// and the header that this version has written shows whether it has read the routing keys.
func (o origin) open(ctx context.Context) {
	operator := o.operator()
	check(errors.Join(must(operator.ReplayFailed(ctx, o.queue, nil)).Errors...))
	o.consume(ctx, 3, short, func(d *ladder.Delivery) error {
		o.report("received %q from %s with %s, attempt %d, priority %d, user: %t", d.Body, d.Exchange, d.RoutingKey, d.Attempt, d.Priority, d.UserId == o.user)
		for _, death := range d.Deaths {
			o.report("%q has %s in %s with %s, count %d, time: %t", d.Body, death.Reason, death.Queue, death.RoutingKeys, death.Count, !death.Time.IsZero())
		}
		return ladder.Permanent(errors.New("seen"))
	}, func() {})
	check(errors.Join(must(operator.DropFailed(ctx, o.queue, "seen", func(d *ladder.Delivery) bool {
		if header, _ := d.Headers["ladder.origin"].(amqp.Table); header["cc"] != nil {
			o.report("%q keeps the keys %s", d.Body, header["cc"])
		}
		return true
	})).Errors...))
}
