package ladderwatermill

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ThreeDotsLabs/watermill/components/delay"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// The metadata have whole seconds. They are written at different fractions of a second, and read
// some time later.
func TestDelayOf(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for _, later := range []time.Duration{0, 300 * time.Millisecond, 2 * time.Second} {
			for range 10 {
				time.Sleep(130 * time.Millisecond)
				for _, wait := range []time.Duration{0, 50 * time.Millisecond, 1500 * time.Millisecond, time.Hour} {
					m, due := message.NewMessage("", nil), time.Now().Add(wait)
					delay.Message(m, delay.For(wait))
					if wait == time.Hour {
						delay.Message(m, delay.Until(due))
					}
					time.Sleep(later)
					found, err := delayOf(m.Metadata)
					require.NoError(t, err)
					left := max(time.Until(due), 0)
					assert.GreaterOrEqual(t, found, left)
					assert.LessOrEqual(t, found, left+min(later, time.Second))
				}
			}
		}
	})
	for _, c := range []struct {
		until, duration, want string
	}{
		{"", "", "0s"},
		{"", "1m", "1m0s"},
		{"", "-1m", "0s"},
		{"2001-02-03T04:05:06Z", "", "0s"},
		{"2001-02-03T04:05:06Z", "1m", "0s"},
		{"0001-01-01T00:00:00Z", "0s", "0s"},
	} {
		found, err := delayOf(message.Metadata{delay.DelayedUntilKey: c.until, delay.DelayedForKey: c.duration})
		require.NoError(t, err)
		assert.Equal(t, c.want, found.String())
	}
	for key, value := range map[string]string{delay.DelayedUntilKey: "tomorrow", delay.DelayedForKey: "5"} {
		_, err := delayOf(message.Metadata{key: value})
		require.ErrorIs(t, err, ladder.ErrInvalidMessage)
		require.ErrorContains(t, err, key+` "`+value+`"`)
	}
}

// Users of Watermill expect that a nacked message is always delivered again.
func TestRetriesByDefault(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	s, err := NewSubscriber(l, "", ladder.ConsumerConfig{Connection: &ladder.Connection{URLs: []string{"amqp://localhost"}}})
	require.NoError(t, err)
	for attempt, want := range map[int]time.Duration{1: time.Second, 2: 2 * time.Second, 5: 16 * time.Second, 10: time.Minute, 100_000: time.Minute} {
		wait, again := s.config.Retry.Next(attempt, errNacked)
		assert.True(t, again)
		assert.InEpsilon(t, want, wait, 0.21, "after attempt %d", attempt)
		assert.LessOrEqual(t, wait, time.Minute)
	}
}

// The rest of a delay is computed from an instant, so it can be very short in a correct program.
func TestShortDelayLacksNoUnit(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		var log strings.Builder
		connection := &ladder.Connection{Logger: slog.New(slog.NewTextHandler(&log, nil))}
		p := Publisher{b.PublisherWith(ladder.PublisherConfig{Connection: connection})}
		m := message.NewMessage("17", nil)
		delay.Message(m, delay.Until(time.Now().Add(time.Microsecond)))
		require.NoError(t, p.Publish("mail", m))
		assert.Empty(t, log.String())
		b.Advance(0)
		assert.Empty(t, b.Parked(), "the message is not early")
		b.Advance(time.Second)
		assert.Len(t, b.Parked(), 1)
	})
}

func TestOnlyADurationIsLoggedAsRounded(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		var log strings.Builder
		connection := &ladder.Connection{Logger: slog.New(slog.NewTextHandler(&log, nil))}
		p := Publisher{b.PublisherWith(ladder.PublisherConfig{Connection: connection})}
		m := message.NewMessage("17", nil)
		due := time.Now().Add(200 * time.Millisecond)
		b.Advance(time.Microsecond) // a real clock does not stand still
		delay.Message(m, delay.Until(due))
		require.NoError(t, p.Publish("mail", m))
		assert.Empty(t, log.String(), "an instant")
		delay.Message(m, delay.For(50*time.Millisecond))
		require.NoError(t, p.Publish("mail", m))
		assert.Contains(t, log.String(), `given="delay 50ms"`)
	})
}
