package session

import (
	"context"

	amqp "github.com/rabbitmq/amqp091-go"
)

// A Caller makes calls that the broker may refuse, each on a channel that nothing else uses. It is
// a [Session], or a wrapper around the user's connection.
type Caller interface {
	Do(ctx context.Context, f func(*amqp.Channel) error) error
	Pipeline(ctx context.Context, requests ...Request) error
	// Version returns the broker's version, or "" if it is unknown.
	Version() string
}
