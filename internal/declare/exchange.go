package declare

import (
	"context"
	"errors"
	"slices"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/session"
)

// IsBuiltInKind reports whether each broker has this type of exchange. Declaring an exchange of a
// type that the broker lacks closes the whole connection.
func IsBuiltInKind(kind string) bool {
	return slices.Contains([]string{amqp.ExchangeTopic, amqp.ExchangeDirect, amqp.ExchangeFanout, amqp.ExchangeHeaders}, kind)
}

// PredeclaredKinds returns the types of the exchanges that each virtual host has, by name.
func PredeclaredKinds() map[string]string {
	return map[string]string{
		"amq.direct":  amqp.ExchangeDirect,
		"amq.fanout":  amqp.ExchangeFanout,
		"amq.headers": amqp.ExchangeHeaders,
		"amq.match":   amqp.ExchangeHeaders,
		"amq.topic":   amqp.ExchangeTopic,
	}
}

// DurableExchangeRequest returns the request that declares a durable exchange without arguments.
func DurableExchangeRequest(name, kind string) session.Request {
	return func(ch *amqp.Channel, noWait bool) error {
		return ch.ExchangeDeclare(name, kind, true, false, false, noWait, nil)
	}
}

// IsAutoDelete reports whether an exchange is known to be auto-delete. It never creates the
// exchange. The result is false if the exchange is missing or has a plugin's type, if the user
// lacks configure permission for it, or if its name is so long that the broker's refusal is lost.
//
// Only the refusal of a declaration shows an exchange's properties. RabbitMQ names the first
// difference, and compares the type, durable and auto_delete in that order.
func IsAutoDelete(ctx context.Context, on *session.Session, name string) (bool, error) {
	// RabbitMQ refuses to create an exchange whose alternate exchange is a number.
	neverCreated := amqp.Table{"alternate-exchange": int32(0)}
	kind := amqp.ExchangeTopic
	durable := true
	compare := func(ch *amqp.Channel, noWait bool) error {
		return ch.ExchangeDeclare(name, kind, durable, false, false, noWait, neverCreated)
	}
	const comparedProperties = 3
	for range comparedProperties {
		reply := on.PipelineForQueue(ctx, name+on.VHost(), compare)
		if !session.ChannelRefused(reply) && !errors.Is(reply, session.ErrRefusalLost) {
			return false, WrapError("examine exchange "+name, reply)
		}
		switch argument, _, got, _ := ParseDifference(reply); {
		case argument == "type" && IsBuiltInKind(got):
			kind = got
		case argument == "durable":
			durable = !durable
		default:
			return argument == "auto_delete", nil
		}
	}
	return false, nil
}
