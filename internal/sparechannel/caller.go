package sparechannel

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/session"
)

// A Caller is a [session.Caller] that opens spare channels beside a user's channel. If it can't open
// one, it uses the user's channel, which a refusal then closes.
type Caller struct {
	Beside *amqp.Channel

	closedBy atomic.Pointer[error]
}

// Version returns the broker's version, or "" if it is unknown.
func (c *Caller) Version() string {
	conn := connectionOf(c.Beside)
	if conn == nil {
		return ""
	}
	text, _ := conn.Properties["version"].(string)
	return text
}

// Do calls f with a spare channel. If ctx ends first, Do returns, and f goes on.
func (c *Caller) Do(ctx context.Context, f func(*amqp.Channel) error) error {
	return await.Call(ctx, func() error {
		onSpare := Do(c.Beside, f)
		if !errors.Is(onSpare, ErrUnavailable) {
			return onSpare
		}
		err := f(c.Beside)
		if session.ChannelRefused(err) {
			c.closedBy.Store(new(fmt.Errorf("ladder: %w, so the broker has closed the given one: %w", onSpare, session.Explain(err))))
		}
		return err
	})
}

// Err returns the refusal that has closed the user's channel, or nil.
func (c *Caller) Err() error {
	if err := c.closedBy.Load(); err != nil {
		return *err
	}
	return nil
}

// Pipeline waits for the answer to each request, because a request that follows a refused one can
// close the connection. amqp091-go's automatic recovery forgets the bindings of a closed channel. If
// it is enabled, Pipeline therefore repeats the accepted requests on the user's channel.
func (c *Caller) Pipeline(ctx context.Context, requests ...session.Request) error {
	send := func(ch *amqp.Channel) error {
		for _, request := range requests {
			if err := request(ch, false); err != nil {
				return err
			}
		}
		return nil
	}
	err := c.Do(ctx, send)
	if conn := connectionOf(c.Beside); err == nil && conn != nil && conn.IsTopologyRecoveryEnabled() {
		return await.Call(ctx, func() error { return send(c.Beside) })
	}
	return err
}
