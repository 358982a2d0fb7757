package management

import (
	"context"
	"fmt"
	"time"
)

// A Length is the number of a queue's messages at an instant, in ms since 1970.
type Length struct {
	At       int64 `json:"timestamp"`
	Messages int64 `json:"sample"`
}

// Lengths returns a queue's history, newest first. By default, RabbitMQ keeps ten minutes in steps
// of five seconds, and an hour in steps of a minute. Unknown lengths are 0. The newest instant can
// be up to a step in the future.
func (c *Client) Lengths(ctx context.Context, vhost, queue string, age, step time.Duration) ([]Length, error) {
	path, err := object("queues", vhost, queue)
	if err != nil {
		return nil, err
	}
	type history struct {
		Details struct {
			Samples []Length `json:"samples"`
		} `json:"messages_details"`
	}
	path += fmt.Sprintf("?columns=name,messages_details&lengths_age=%d&lengths_incr=%d", age/time.Second, step/time.Second)
	found, err := get[history](ctx, c, path, needsManagement)
	return found.Details.Samples, err
}
