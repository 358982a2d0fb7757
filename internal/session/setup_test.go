package session_test

import (
	"bytes"
	"context"
	"log/slog"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

// interrupted is a setup whose session is closed before it has declared anything.
type interrupted struct{ reconnector *session.Reconnector }

func (i interrupted) SetUp(ctx context.Context, s *session.Session) error {
	return s.Do(ctx, func(ch *amqp.Channel) error {
		if err := i.reconnector.Close(ctx); err != nil {
			return err
		}
		return ch.ExchangeDeclare("late", "topic", true, false, false, false, nil)
	})
}

func (interrupted) Needs() session.Setup { return nil }

// A program may end while it declares: that is not an error.
func TestClosingWhileDeclaringIsNoError(t *testing.T) {
	t.Parallel()
	var log bytes.Buffer
	logger := slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
	reconnector := session.NewReconnector(session.Config{
		URLs: []string{brokertest.VHost(t)}, DialTimeout: time.Minute, Heartbeat: 10 * time.Second, WriteTimeout: time.Minute, SetupTimeout: time.Minute,
	}, logger, session.Events{})
	s, err := reconnector.Current(t.Context())
	require.NoError(t, err)
	require.ErrorIs(t, s.SetUp(t.Context(), interrupted{reconnector}), amqp.ErrClosed)
	require.Empty(t, log.String())
}
