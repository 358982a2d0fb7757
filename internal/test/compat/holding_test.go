package compat

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testserver"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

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
