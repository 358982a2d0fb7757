package main

import (
	"os"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

// The files of this directory add parts. They must compile with f6127e9c and each later release.
func init() {
	configs["exchange"] = ladder.Config{Name: "exchange", Levels: 2, Unit: long}
	configs["keys"] = ladder.Config{Name: "keys", Levels: 2, Unit: long, QueueType: ladder.Classic, Journal: true}
	stores["exchange"], stores["keys"] = newExchange, newKeys
}

// openChannel returns a channel with confirms, which stays open until the program ends.
func openChannel() *amqp.Channel {
	channel := must(must(amqp.Dial(os.Getenv("LADDER_AMQP_URL"))).Channel())
	check(channel.Confirm(false))
	return channel
}

func depth(channel *amqp.Channel, queue string) int {
	return must(channel.QueueDeclarePassive(queue, true, false, false, false, nil)).Messages
}

// awaitWaiting waits until the levels have count messages.
func (p *part) awaitWaiting(channel *amqp.Channel, count int) {
	await("the messages in the levels", func() bool {
		sum := 0
		for k := range p.ladder.Config().Levels {
			sum += depth(channel, p.ladder.Level(k))
		}
		return sum >= count
	})
}

// endDelays passes on all waiting messages, as the lowest level does when they are due.
func (p *part) endDelays(channel *amqp.Channel) {
	for k := range p.ladder.Config().Levels {
		takeAll(channel, p.ladder.Level(k), func(raw amqp.Delivery) { p.endDelay(channel, raw) })
	}
}

func (p *part) endDelay(channel *amqp.Channel, raw amqp.Delivery) {
	message := amqp.Publishing{MessageId: raw.MessageId, Headers: raw.Headers, Body: raw.Body}
	must(channel.PublishWithDeferredConfirm(p.ladder.DeliveryExchange(), raw.RoutingKey, false, false, message)).Wait()
}

func takeAll(channel *amqp.Channel, queue string, f func(amqp.Delivery)) {
	for {
		raw, found, err := channel.Get(queue, true)
		if check(err); !found {
			return
		}
		f(raw)
	}
}
