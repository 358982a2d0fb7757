package operating_test

import (
	"context"
	"log/slog"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// The cases in this file share the cluster of TestFaultLongInspectACluster.

// acceptsEachNode uses the API of each node, with AMQP behind a proxy.
func (s *site) acceptsEachNode(nodes []*brokertest.Broker) {
	_, proxied := brokertest.Proxied(s, s.url)
	for _, node := range nodes {
		o := s.newOperator(func(c *ops.Config) { c.Connection, c.ManagementURL = fixture.Patient(proxied), node.ManagementURL() })
		assert.NoError(s, o.Verify(testwait.Context(s), ops.Warning))
	}
	_, err := s.newOperator(func(c *ops.Config) { c.ManagementURL = nodes[1].ManagementURL() }).Realign(fixture.Unhurried(s), nil)
	assert.NoError(s, err)
}

// growsAsAdvised leaves queues with one and two members, and runs the commands of the finding.
func (s *site) growsAsAdvised(nodes []*brokertest.Broker) {
	ctx := fixture.Unhurried(s)
	s.do(func(ch *amqp.Channel) error {
		for _, name := range []string{"it's (1)", "it's (1).failed", "unrelated"} {
			if _, err := ch.QueueDeclare(name, true, false, false, false, amqp.Table{"x-queue-type": "quorum", "x-quorum-initial-group-size": 1}); err != nil {
				return err
			}
		}
		return s.ladder.Bind(ctx, ch, "it's (1)", "single")
	})
	require.NoError(s, s.operator.PauseFor(ctx, boundQueue, time.Hour))
	end := s.reported(boundQueue).PausedUntil
	_, err := s.broker.Shell(ctx, "rabbitmq-queues shrink "+slices.Max(s.inspect().Levels[0].Members))
	require.NoError(s, err)

	// The third node has no member, so it knows no leader.
	var log strings.Builder
	third := *s
	third.operator = s.newOperator(func(c *ops.Config) {
		c.ManagementURL, c.Connection.Logger = nodes[2].ManagementURL(), slog.New(slog.NewTextHandler(&log, nil))
	})
	s.until("it has one finding besides the pause", func() bool { return len(third.inspect().Findings) == 2 })
	found := third.findsSaying(ops.FewMembers, "ladder "+s.ladder.String(), "and 8 more")
	assert.Equal(s, ops.Warning, found.Severity)
	assert.NotContains(s, found.Remedy, "unrelated")
	api, err := url.Parse(nodes[2].ManagementURL())
	require.NoError(s, err)
	balanced := s.filtered(func(r *http.Request) bool {
		if strings.Contains(r.URL.Path, "/health/") {
			r.URL.Host = api.Host
		}
		return true
	})
	assert.Equal(s, []ops.Finding{found},
		slices.DeleteFunc(balanced.inspect().Findings, func(f ops.Finding) bool { return f.Code == ops.QueuePaused }), "each request can reach another node")
	require.NoError(s, third.operator.Declare(ctx))
	assert.Contains(s, log.String(), "rabbitmq-queues grow")

	s.until("all have grown", func() bool {
		for _, command := range regexp.MustCompile("`(.+?)`").FindAllStringSubmatch(found.Remedy, -1) {
			output, err := s.broker.Shell(testwait.Context(s), command[1])
			s.Log(command[1], output, err)
		}
		return len(objectsWith(s.inspect(), ops.FewMembers)) == 0
	})
	assert.Equal(s, end, s.reported(boundQueue).PausedUntil, "the pause goes on")
	require.NoError(s, s.operator.Resume(ctx, boundQueue))
	s.healthy()
}

// filledLadder declares another ladder with one message in each queue.
func (s *site) filledLadder() *site {
	filled := s.beside(fixture.Slow(fixture.Named("filled")))
	require.NoError(s, filled.operator.Declare(fixture.Unhurried(s)))
	for _, q := range filled.ladder.Topology().Queues {
		s.publish("", q.Name, amqp.Publishing{})
	}
	return filled
}

// answersWithoutAMajority checks the first reports about a filledLadder that has lost its majority.
func (s *site) answersWithoutAMajority() {
	for name, look := range map[string]func(*ops.Operator, context.Context) (*ops.Report, error){
		"Inspect": (*ops.Operator).Inspect, "Survey": (*ops.Operator).Survey, "Glance": (*ops.Operator).Glance,
	} {
		report, err := look(s.newOperator(), testwait.Context(s))
		require.NoError(s, err, name)
		for _, level := range report.Levels {
			assert.True(s, level.Exists, name)
			assert.NotEqual(s, new(int64(0)), level.Ready, name)
			if level.Ready == nil {
				assert.Contains(s, strings.Join(report.Unseen, "\n"), "the depth of", name)
			}
			if name != "Glance" {
				assert.Contains(s, objectsWith(report, ops.NoMajority), "queue "+level.Queue, name)
			}
		}
		_, err = look(s.newOperator(withoutAPI), testwait.Context(s))
		require.NoError(s, err, name)
	}
}
