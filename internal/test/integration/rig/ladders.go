package rig

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// MustLadder returns a ladder whose configuration the test knows to be valid.
func MustLadder(t require.TestingT, config ladder.Config) *ladder.Ladder {
	l, err := ladder.New(config)
	require.NoError(t, err)
	return l
}

// Small is a ladder that is quick to declare.
func Small(tb testing.TB) *ladder.Ladder {
	tb.Helper()
	return MustLadder(tb, ladder.Config{Name: "small", Unit: 10 * time.Millisecond, Levels: 5})
}

// FaultLadder is a ladder whose delays are long enough for a fault to happen meanwhile.
func FaultLadder(tb testing.TB) *ladder.Ladder {
	tb.Helper()
	return MustLadder(tb, ladder.Config{Name: "faults", Unit: 10 * time.Millisecond, Levels: 8})
}

// Slow configures a ladder in which no message moves during a test.
func Slow(change ...func(*ladder.Config)) ladder.Config {
	c := ladder.Config{Levels: 4, Unit: 10 * time.Minute}
	for _, f := range change {
		f(&c)
	}
	return c
}

// Named returns a change for Slow that sets the ladder's name.
func Named(name string) func(*ladder.Config) { return func(c *ladder.Config) { c.Name = name } }

// TheirBits formats a delay as NServiceBus and Celery do.
func TheirBits(units int) string {
	return strings.Join(strings.Split(fmt.Sprintf("%028b", units), ""), ".") + "."
}

// RequireGone checks that no exchange or queue of a ladder exists.
func RequireGone(t *testing.T, l *ladder.Ladder, url string) {
	t.Helper()
	conn := OpenConnection(t, url)
	for _, e := range l.Topology().Exchanges {
		require.Error(t, ChannelOn(t, conn).ExchangeDeclarePassive(e.Name, e.Kind, true, false, e.Internal, false, nil), e.Name)
	}
	for _, q := range l.Topology().Queues {
		_, err := ChannelOn(t, conn).QueueDeclarePassive(q.Name, true, false, false, false, nil)
		require.Error(t, err, q.Name)
	}
}
