package session

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// stubSession returns an idle session that has a socket, but no broker.
func stubSession(setupTimeout time.Duration) *Session {
	socket, _ := net.Pipe()
	return &Session{
		socket: newTransport(socket, time.Second),
		frames: new(headerFilter),
		config: Config{SetupTimeout: setupTimeout, Unresponsive: new(ExpiringSet)},
		logger: slog.New(slog.DiscardHandler),
		setups: map[Setup]*setupRun{},
	}
}

// timeToLeave returns how many whole seconds pass until the session leaves its node, up to an hour.
func timeToLeave(s *Session) (waited time.Duration) {
	for ; waited < time.Hour && !s.config.Unresponsive.Has(s.url); waited += time.Second {
		synctest.Sleep(time.Second)
	}
	return waited
}

func TestWhenAnUnansweredCallEndsASession(t *testing.T) {
	t.Parallel()
	const s = time.Second
	bounded := func(ctx context.Context) context.Context { return ctx }
	for name, c := range map[string]struct {
		context           func(context.Context) context.Context
		setupTimeout      time.Duration
		otherNode         bool
		busyFor, alarmFor time.Duration
		want              time.Duration
	}{
		"best effort":                    {context: context.WithoutCancel, setupTimeout: 30 * s, otherNode: true, want: time.Hour},
		"bounded, on the only node":      {context: bounded, setupTimeout: 30 * s, want: time.Hour},
		"bounded":                        {context: bounded, setupTimeout: 5 * s, otherNode: true, want: 12 * s},
		"bounded, long SetupTimeout":     {context: bounded, setupTimeout: 100 * s, otherNode: true, want: 40 * s},
		"bounded, beside other work":     {context: bounded, setupTimeout: 30 * s, otherNode: true, busyFor: 50 * s, want: 50 * s},
		"bounded, in an alarm":           {context: bounded, setupTimeout: 30 * s, otherNode: true, alarmFor: 25 * s, want: 37 * s},
		"background, on the only node":   {context: InBackground, setupTimeout: 30 * s, want: 30 * s},
		"background":                     {context: InBackground, setupTimeout: 30 * s, otherNode: true, want: 12 * s},
		"background, short SetupTimeout": {context: InBackground, setupTimeout: 5 * s, otherNode: true, want: 5 * s},
		"background, in an alarm":        {context: InBackground, setupTimeout: 30 * s, otherNode: true, alarmFor: 25 * s, want: 30 * s},
	} {
		synctest.Test(t, func(t *testing.T) {
			on := stubSession(c.setupTimeout)
			on.mayFailOver = c.otherNode
			began := time.Now()
			on.KeepWhile(func() bool { return time.Since(began) < c.busyFor })
			on.setBlocked(amqp.Blocking{Active: true})
			time.AfterFunc(c.alarmFor, func() { on.setBlocked(amqp.Blocking{}) })
			require.NoError(t, on.Call(c.context(t.Context()), func() error {
				assert.Equal(t, c.want, timeToLeave(on), name)
				return nil
			}))
		})
	}
}

func TestAnsweredCallEndsNoSession(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		on := stubSession(30 * time.Second)
		on.mayFailOver = true
		require.NoError(t, on.Call(InBackground(t.Context()), func() error { return nil }))
		assert.Equal(t, time.Hour, timeToLeave(on))
	})
}

func TestPollsAndProbesIgnoreOtherNodes(t *testing.T) {
	t.Parallel()
	const s = time.Second
	for _, c := range []struct {
		kind               CallKind
		setupTimeout, want time.Duration
	}{{PausePoll, 5 * s, 20 * s}, {PausePoll, 300 * s, 200 * s}, {writeProbe, 300 * s, 120 * s}} {
		synctest.Test(t, func(t *testing.T) {
			on := stubSession(c.setupTimeout)
			on.mayFailOver = true
			answered := on.WatchCall(c.kind)
			defer answered()
			assert.Equal(t, c.want, timeToLeave(on), "%+v", c)
		})
	}
}
