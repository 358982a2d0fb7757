package journal

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/session"
)

// A Stream says where a journal is stored, and how to connect to its broker.
type Stream struct {
	// Name is the name of both the stream and its exchange.
	Name    string
	Session session.Config
	Logger  *slog.Logger
}

const confirmTimeout = 10 * time.Second

// A Sender publishes batches, one at a time. It has its own connection, because a stream that lacks
// a majority of its replicas can block or close a whole connection.
type Sender struct {
	Stream
	// Declare, if not nil, is called for each new connection.
	Declare func(context.Context, *session.Session) error

	conn     *session.Session // nil if not connected
	returned <-chan amqp.Return
}

// Send publishes a batch and waits for its confirm. It connects if necessary, and disconnects after
// an error.
func (s *Sender) Send(ctx context.Context, batch []byte) error {
	if s.conn != nil && s.conn.Closed() {
		s.Close(ctx)
	}
	var err error
	if s.conn == nil {
		err = s.connect(ctx)
	}
	if err == nil {
		err = s.publish(ctx, batch)
	}
	if err != nil {
		closing, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		s.Close(closing)
	}
	return err
}

func (s *Sender) connect(ctx context.Context) (err error) {
	if s.conn, err = session.Open(ctx, s.Session, s.Logger); err != nil {
		return err
	}
	ctx, cancel := deadline.Within(ctx, s.Session.SetupTimeout)
	defer cancel()
	if s.Declare != nil {
		if err := s.Declare(ctx, s.conn); err != nil {
			return err
		}
	}
	s.returned = s.conn.Channel.NotifyReturn(make(chan amqp.Return, 1))
	return s.conn.Call(ctx, func() error { return s.conn.Channel.Confirm(false) })
}

func (s *Sender) publish(ctx context.Context, batch []byte) error {
	conn := s.conn
	stop := context.AfterFunc(ctx, func() { conn.Drop(ctx.Err()) }) // ends a write that is stuck
	defer stop()
	confirm, err := conn.Channel.PublishWithDeferredConfirm(s.Name, "", true, false,
		amqp.Publishing{ContentType: ContentType, DeliveryMode: amqp.Persistent, Body: batch})
	if err != nil {
		return err
	}
	for waiting := true; waiting; {
		select {
		case <-confirm.Done():
			waiting = false
		case <-time.After(confirmTimeout):
			// Keep waiting during a resource alarm. The broker does not notice that a blocked
			// connection was closed, so each reconnect would leave a dead connection on the broker.
			if alarm, _ := conn.Blocked(); alarm == nil {
				return fmt.Errorf("stream %s has not confirmed within %v: it may lack a majority of its replicas", s.Name, confirmTimeout)
			}
		}
	}
	switch {
	case len(s.returned) > 0:
		return fmt.Errorf("%w: stream %s, or the binding from its exchange", session.ErrMissing, s.Name)
	case confirm.Acked():
		return nil
	case conn.Channel.IsClosed():
		return session.Explain(conn.Err())
	}
	return errors.New("stream " + s.Name + " has rejected a batch")
}

// Close closes the connection, if there is one. The next Send opens another.
func (s *Sender) Close(ctx context.Context) {
	if s.conn != nil {
		_ = s.conn.Close(ctx) // no publish is waiting, so the error does not matter
		s.conn = nil
	}
}
