package docs

import (
	"context"
	"encoding/json"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

func TestPolicyForAllQueuesSparesOurs(t *testing.T) {
	t.Parallel()
	command := regexp.MustCompile(`set_policy -p VHOST --apply-to (\w+) (limits) '(.+?)' '(.+?)'`).FindStringSubmatch(read(t, "docs/reference/broker.md"))
	require.NotNil(t, command)
	policy := brokertest.Policy{ApplyTo: command[1], Pattern: command[3]}
	require.NoError(t, json.Unmarshal([]byte(command[4]), &policy.Definition))
	broker := brokertest.For(t).Broker
	url := brokertest.VHost(t)
	vhost := fixture.VHostOf(t, url)
	ctx := fixture.Unhurried(t)
	require.NoError(t, broker.SetPolicy(ctx, vhost, command[2], policy))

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
