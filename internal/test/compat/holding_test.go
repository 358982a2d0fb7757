package compat

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testserver"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// withHolding is the first release whose publishers hold messages by default.
const withHolding = "80aeb885"

func TestDataOfHeldMessagesSurvivesUpgrade(t *testing.T) {
	t.Parallel()
	program := treeOf(t, withHolding).program(t, "holding")
	s := site{url: brokertest.VHost(t)}
	l := fixture.MustLadder(t, ladder.Config{Levels: 2, MaxHoldingDelay: ladder.DefaultMaxHoldingDelay})
	brokertest.StartStandIn(t, l, s.url)
	s.succeed(t, program)

	received := make(chan *ladder.Delivery, 1)
	config := ladder.ConsumerConfig{Connection: fixture.Patient(s.url), Queue: "mailer", Destinations: []string{"welcome"}}
	fixture.Start(t, l, config, func(_ context.Context, d *ladder.Delivery) error {
		due, err := time.Parse(time.RFC3339Nano, string(d.Body))
		assert.NoError(t, err)
		const rounding = time.Millisecond
		assert.LessOrEqual(t, time.Until(due), rounding, brokertest.LostOrEarly+"the held message is early")
		received <- d
		return nil
	})
	// This publisher can hold messages only if it accepts the release's objects as they are.
	fixture.HoldingPublisher(t, l, ladder.PublisherConfig{Connection: brokertest.Steered(fixture.Patient(s.url))})

	d := fixture.Receive(t, received)
	assert.Equal(t, "welcome", d.Destination)
	assert.Equal(t, 1, d.Attempt)

	// A handler doesn't see which queues a message has passed, so a second queue gets it too.
	fixture.WaitForCount(t, s.url, "witness", 1)
	raw, _, err := fixture.OpenChannel(t, s.url).Get("witness", true)
	require.NoError(t, err)
	assert.Equal(t, l.HoldingQueue("welcome"), raw.Headers["x-first-death-queue"])
}

func TestDataInHoldingQueuesReachesTheLastRelease(t *testing.T) {
	t.Parallel()
	released := lastRelease(t)
	command, program := released.command(t), released.program(t, "beside")
	s := newSite(t)
	brokertest.UseHolding(t, s.url)
	s.succeed(t, command, "declare", "--levels", "4", "--consumer", "mailer=welcome")

	l, err := ladder.New(ladder.Config{Levels: 4, MaxHoldingDelay: time.Minute})
	require.NoError(t, err)
	p, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: brokertest.Steered(&ladder.Connection{URLs: []string{s.url}})})
	require.NoError(t, err)
	defer func() { assert.NoError(t, p.Close(testwait.Context(t))) }()
	awaitHolding := inside.Of(l).AwaitHolding
	require.Eventually(t, func() bool { return awaitHolding(t.Context(), p) == nil }, 3*testwait.Limit, 20*time.Millisecond)
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "welcome", 1500*time.Millisecond, amqp.Publishing{Body: []byte("held")}))

	out, err := s.run(t, program)
	require.NoError(t, err)
	require.NoError(t, difference([]string{
		`mailer: received "held" for welcome, attempt 1`, `mailer: received "held" for welcome, attempt 2`,
		`mailer: received "own" for welcome, attempt 1`, `mailer: received "own" for welcome, attempt 2`,
	}, lines(out)))
	s.succeed(t, command, "verify", "--levels", "4")
}

func TestMaxHoldingDelayInLadderJSON(t *testing.T) {
	t.Parallel()
	testserver.Slow(t)
	s := site{dir: t.TempDir()}
	s.configure(t, map[string]any{"max-holding-delay": "7d"})
	output := func(args ...string) string {
		out, err := execute(t.Context(), s.dir, nil, workingTree(t).command(t), args...)
		require.NoError(t, err)
		return out
	}
	assert.Contains(t, output("definitions"), ".hold-")
	assert.Contains(t, output("explain", "168h"), "holding queue")
	assert.NotContains(t, output("explain", "168h1s"), "holding queue")
}
