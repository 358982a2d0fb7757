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
	"github.com/rabbitladder/ladder/internal/test/testserver"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func TestDataInHoldingQueuesReachesReleases(t *testing.T) {
	t.Parallel()
	for _, released := range sample(releases(t)) {
		t.Run(released.name, func(t *testing.T) {
			t.Parallel()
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
		})
	}
}

// withMaxHoldingDelay is the first release with the setting max-holding-delay.
const withMaxHoldingDelay = "338e5657"

func TestMaxHoldingDelayInLadderJSON(t *testing.T) {
	t.Parallel()
	testserver.Slow(t)
	s := site{dir: t.TempDir()}
	s.configure(t, map[string]any{"max-holding-delay": "7d"})
	for _, tr := range append(sample(releasesSince(t, withMaxHoldingDelay)), workingTree(t)) {
		output := func(args ...string) string {
			out, err := execute(t.Context(), s.dir, nil, tr.command(t), args...)
			require.NoError(t, err, tr.name)
			return out
		}
		assert.Contains(t, output("definitions"), ".hold-", tr.name)
		assert.Contains(t, output("explain", "168h"), "holding queue", tr.name)
		assert.NotContains(t, output("explain", "168h1s"), "holding queue", tr.name)
	}
}

// withoutHolding returns the site with a user who may not use holding queues. Its messages wait in
// the levels, where a program can read them.
func (s site) withoutHolding(t *testing.T) site {
	t.Helper()
	broker := brokertest.For(t).Broker
	uri, err := amqp.ParseURI(s.url)
	require.NoError(t, err)
	const allowed = `^(?!.*\.(hold-|echo))`
	require.NoError(t, broker.AddUser(testwait.Context(t), s.schema, "secret", uri.Vhost, allowed, allowed, allowed))
	t.Cleanup(func() { assert.NoError(t, broker.DeleteUser(context.Background(), s.schema)) })
	s.url = broker.UserURL(s.schema, "secret", uri.Vhost)
	return s
}
