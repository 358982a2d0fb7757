package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

// headerDue is the earliest time for a message, independent of the library's headers.
const headerDue = "stored-due"

func (p *part) parks() bool { return p.ladder.Config().Format == ladder.FormatLadder }

// leaveMessages leaves a message in each state. On a slow machine, short delays end before the next
// program begins. Long delays never do.
func (p *part) leaveMessages(ctx context.Context) {
	publish := func(destination, state string, delay, due time.Duration) {
		p.remember(state, *left+" "+state)
		check(p.publisher.PublishDelayed(ctx, destination, delay, amqp.Publishing{
			MessageId: p.id(state), ContentType: "text/plain", Body: []byte(state),
			Headers: amqp.Table{"round": *left, headerDue: time.Now().Add(due).Format(time.RFC3339Nano)},
		}))
	}
	fail := func(d *ladder.Delivery) error {
		if string(d.Body) == "failed" {
			return ladder.Permanent(errors.New("no such customer"))
		}
		return errors.New("busy")
	}
	p.consume(ctx, 2, long, fail, func() {
		publish(p.destination, "failed", 0, 0)
		publish(p.destination, "retried late", 0, long)
	})
	p.consume(ctx, 1, short, fail, func() { publish(p.destination, "retried soon", 0, short) })
	publish(p.destination, "due", 0, 0)
	publish(p.destination, "waiting long", long, long)
	publish(p.destination, "waiting briefly", short, short)
	if p.parks() {
		publish("unbound-"+p.name, "parked", 0, 0)
	}
}

// openMessages reports each message, and leaves all queues empty.
func (p *part) openMessages(ctx context.Context) {
	operator := must(ops.New(ops.Config{Ladder: p.ladder, Connection: p.connection, ManagementURL: os.Getenv("LADDER_MANAGEMENT_URL")}))
	defer operator.Close()
	for _, d := range must(operator.ListFailed(ctx, p.queue, 10)) {
		p.report("listed %s", p.describe(d))
	}
	check(errors.Join(must(operator.ReplayFailed(ctx, p.queue, nil)).Errors...))
	count := 4
	if p.parks() {
		count++
		check(operator.Bind(ctx, p.queue, "unbound-"+p.name))
		check(errors.Join(must(operator.ReplayParked(ctx, nil, nil)).Errors...))
		check(operator.Unbind(ctx, p.queue, "unbound-"+p.name))
	}
	p.awaitMessages(count)
	p.consume(ctx, count, long, p.receive, func() {})
	p.sweep()
}

// awaitMessages waits until the queue has count messages. A message that fell due while the
// consumer moves a direct binding would arrive twice.
func (p *part) awaitMessages(count int) {
	connection := must(amqp.Dial(os.Getenv("LADDER_AMQP_URL")))
	defer connection.Close()
	channel := must(connection.Channel())
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		if must(channel.QueueDeclarePassive(p.queue, true, false, false, false, nil)).Messages >= count {
			return
		}
	}
}

func (p *part) receive(d *ladder.Delivery) error {
	p.report("received %s%s", p.describe(d), early(d, time.Now()))
	return nil
}

// sweep takes the remaining messages from all queues, in the order in which messages pass them.
func (p *part) sweep() {
	connection := must(amqp.Dial(os.Getenv("LADDER_AMQP_URL")))
	defer connection.Close()
	channel := must(connection.Channel())
	take := func(place, queue string) {
		for {
			raw, found, err := channel.Get(queue, true)
			if check(err); !found {
				return
			}
			d := p.ladder.ParseDelivery(raw)
			p.report("%s holds %s%s", place, p.describe(d), early(d, d.NotBefore))
		}
	}
	for k := p.ladder.Config().Levels - 1; k >= 0; k-- {
		take("a level", p.ladder.Level(k))
	}
	take("the queue", p.queue)
	take("the failed queue", ladder.FailedQueue(p.queue))
	if p.parks() {
		take("the parking queue", p.ladder.ParkingQueue())
	}
}

func (p *part) describe(d *ladder.Delivery) string {
	text := fmt.Sprintf("%q for %s, attempt %d", d.Body, d.Destination, d.Attempt)
	if f := d.Failure; f != nil && !f.First.IsZero() && !f.Last.IsZero() {
		text += fmt.Sprintf(", after %q in %s", f.Reason, f.Queue)
	}
	if d.MessageId != p.id(string(d.Body)) || d.ContentType != "text/plain" || d.Headers["round"] != *opened {
		text += fmt.Sprintf(", DAMAGED: id %q, content type %q, headers %v", d.MessageId, d.ContentType, d.Headers)
	}
	return strings.ReplaceAll(text, "-"+p.name, "")
}

// early returns a remark if a message is not due at a time. Rounding can cost a millisecond.
func early(d *ladder.Delivery, at time.Time) string {
	due := must(time.Parse(time.RFC3339Nano, fmt.Sprint(d.Headers[headerDue])))
	if by := due.Sub(at); by > time.Millisecond {
		return fmt.Sprint(", EARLY by ", by)
	}
	return ""
}

// remember keeps the id of a message in the working directory, for the next program.
func (p *part) remember(state, id string) {
	check(os.WriteFile(p.name+" "+state, []byte(id), 0o600))
}

func (p *part) id(state string) string { return string(must(os.ReadFile(p.name + " " + state))) }
