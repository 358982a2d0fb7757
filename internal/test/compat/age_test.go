package compat

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

// beforeAge is the last release without the headers of a message's age.
const beforeAge = "a564a91"

// TestDataAgeWithAnEarlierRelease hands messages back and forth between both versions.
func TestDataAgeWithAnEarlierRelease(t *testing.T) {
	t.Parallel()
	all := releases(t)
	released := all[slices.IndexFunc(all, func(tr tree) bool { return tr.name == beforeAge })]
	oldService, oldCommand := released.program(t, "service"), released.command(t)
	s := newSite(t)
	s.configure(t, map[string]any{"levels": 4})
	s.succeed(t, oldCommand, "declare", "--consumer", "mailer=welcome")
	l, ch := fixture.MustLadder(t, ladder.Config{Levels: 4}), fixture.OpenChannel(t, s.url)
	published := time.Now().Add(-2 * time.Hour).Truncate(time.Second)
	publish := func(body string) {
		require.NoError(t, ch.Publish("", "mailer", false, false, amqp.Publishing{Body: []byte(body), Timestamp: published, Expiration: "86400000"}))
	}
	handled := make(chan *ladder.Delivery, 1)
	// consume handles one message with this version. The consumer then stops.
	consume := func(maxAge time.Duration, result error) {
		c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
			Connection: fixture.Patient(s.url), Queue: "mailer", MaxAge: maxAge, Retry: ladder.FixedSteps{3 * time.Second},
		})
		require.NoError(t, err)
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		t.Cleanup(func() { stop(); assert.NoError(t, <-ended) })
		go func() {
			var got *ladder.Delivery
			ended <- c.Run(ctx, func(_ context.Context, d *ladder.Delivery) error {
				got = d
				stop()
				return result
			})
			handled <- got
		}()
	}

	// The release's replay starts the age again.
	publish("too old")
	consume(time.Hour, nil)
	fixture.WaitForCount(t, s.url, "mailer.failed", 1)
	replayed := time.Now().Truncate(time.Millisecond)
	s.succeed(t, oldCommand, "failed", "replay", "mailer")
	d := fixture.Receive(t, handled)
	require.NotNil(t, d)
	assert.WithinRange(t, d.FirstDue, replayed, time.Now())
	assert.Zero(t, d.Expires)

	// This version retries a message, and then the release does. A second queue gets copies.
	_, err := ch.QueueDeclare("copies", true, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, ch.QueueBind("copies", "#", l.DeliveryExchange(), false, nil))
	copies, err := ch.Consume("copies", "", true, false, false, false, nil)
	require.NoError(t, err)
	nextRetry := func() *ladder.Delivery {
		for {
			if raw := fixture.Receive(t, copies); string(raw.Body) == "retried" {
				return l.ParseDelivery(raw)
			}
		}
	}
	publish("retried")
	consume(0, errors.New("busy"))
	fixture.Receive(t, handled)
	ours := nextRetry()
	assert.WithinDuration(t, published, ours.FirstDue, 0)
	assert.WithinDuration(t, published.Add(24*time.Hour), ours.Expires, 0)

	old := s.start(t, oldService)
	theirs := nextRetry()
	assert.Contains(t, old.lines(), `mailer: received "retried" for mailer, attempt 2`)
	assert.Equal(t, 3, theirs.Attempt)
	assert.NotContains(t, theirs.Headers, ladder.HeaderFirstDue)
	assert.WithinDuration(t, ours.Failure.First, theirs.FirstDue, 0)
	assert.Zero(t, theirs.Expires)
}
