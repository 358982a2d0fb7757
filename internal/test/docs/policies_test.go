package docs

import (
	"context"
	"encoding/json"
	"regexp"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// documentedPolicy returns the policy of "A policy for all queues".
func documentedPolicy(t *testing.T) brokertest.Policy {
	t.Helper()
	command := regexp.MustCompile(`set_policy -p VHOST --apply-to (\w+) limits '(.+?)' '(.+?)'`).FindStringSubmatch(read(t, "docs/production.md"))
	require.NotNil(t, command)
	policy := brokertest.Policy{ApplyTo: command[1], Pattern: command[2]}
	require.NoError(t, json.Unmarshal([]byte(command[3]), &policy.Definition))
	return policy
}

func TestPolicyForAllQueuesSparesOurs(t *testing.T) {
	t.Parallel()
	policy := documentedPolicy(t)
	broker := brokertest.For(t).Broker
	url := brokertest.VHost(t)
	vhost := fixture.VHostOf(t, url)
	ctx := fixture.Unhurried(t)
	require.NoError(t, broker.SetPolicy(ctx, vhost, "limits", policy))

	l := fixture.MustLadder(t, ladder.Config{Levels: 2, Unit: time.Hour, Journal: true})
	o, err := ops.New(ops.Config{Ladder: l, Connection: fixture.Patient(url), ManagementURL: broker.ManagementURL()})
	require.NoError(t, err)
	defer o.Close()
	fixture.Start(t, l, ladder.ConsumerConfig{
		Connection:   fixture.Patient(url),
		Queue:        "mailer",
		Destinations: []string{"mail"},
		RateLimit:    ladder.Rate{Messages: 5, Per: time.Second},
	}, func(context.Context, *ladder.Delivery) error { return nil })
	fixture.FillStopped(t, l, url, 1)
	require.NoError(t, o.Verify(ctx, ops.Warning))
	require.NoError(t, o.PauseFor(ctx, "mailer", time.Hour))

	api, err := management.New(management.Config{URL: broker.ManagementURL(), Timeout: testwait.Limit})
	require.NoError(t, err)
	defer api.Close()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		queues, err := api.Queues(ctx, vhost, ".")
		require.NoError(c, err)
		var limited []string
		for _, q := range queues {
			assert.NotNil(c, q.Messages, "%s has no statistics yet, which show its policy", q.Name)
			if q.Policy != "" {
				limited = append(limited, q.Name)
			}
		}
		assert.Equal(c, []string{"mailer"}, limited)
	}, testwait.Limit, 200*time.Millisecond)
}

func TestPolicyForAllQueuesLetsDelayedMessagesWait(t *testing.T) {
	t.Parallel()
	const limit = 3
	const sent = 10
	policy := documentedPolicy(t)
	require.Contains(t, policy.Definition, "max-length")
	policy.Definition["max-length"] = limit
	broker := brokertest.For(t).Broker
	url := brokertest.VHost(t)
	vhost := fixture.VHostOf(t, url)
	ctx := fixture.Unhurried(t)
	require.NoError(t, broker.SetPolicy(ctx, vhost, "limits", policy))

	l := fixture.MustLadder(t, ladder.Config{Levels: 2})
	fixture.DeclareBound(t, fixture.Declare(t, l, url), l, "mailer", "mail")
	publisher := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
	send := func(n int) {
		for range n {
			require.NoError(t, publisher.PublishDelayed(ctx, "mail", 2*time.Second, amqp.Publishing{}))
		}
	}
	// A quorum queue takes a whole burst, and only refuses what comes after it has passed its limit.
	send(limit + 1)
	fixture.WaitForCount(t, url, "mailer", limit+1)
	send(sent - limit - 1)

	api, err := management.New(management.Config{URL: broker.ManagementURL(), Timeout: testwait.Limit})
	require.NoError(t, err)
	defer api.Close()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		queues, err := api.Queues(ctx, vhost, ".")
		require.NoError(c, err)
		var arrived, waiting *int64
		for _, q := range queues {
			switch q.Name {
			case "mailer":
				arrived = q.Messages
			case l.EntryQueue("mailer"):
				waiting = q.DeadLettering
			}
		}
		require.NotNil(c, arrived)
		require.NotNil(c, waiting)
		assert.GreaterOrEqual(c, *arrived, int64(limit))
		assert.Equal(c, int64(sent), *arrived+*waiting)
		assert.Positive(c, *waiting)
	}, testwait.Limit, 200*time.Millisecond)
}
