package operating_test

import (
	"fmt"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// TestFaultLongFederationPolicy needs a private broker, because only the plugin makes RabbitMQ
// accept such a policy.
func TestFaultLongFederationPolicy(t *testing.T) {
	broker := brokertest.Private(t)
	// Newer versions split the plugin into several.
	_, err := broker.Ctl(fixture.Unhurried(t), "eval", `ok = rabbit:start_apps([A || A <- [rabbitmq_federation_common,
		rabbitmq_exchange_federation, rabbitmq_queue_federation, rabbitmq_federation], is_list(code:lib_dir(A))]).`)
	require.NoError(t, err)
	s := newSite(t, broker, ladder.Config{Levels: 2})
	require.NoError(t, s.operator.Declare(fixture.Unhurried(t), ops.ConsumerObjects{Queue: boundQueue, Destinations: []string{boundDestination}}))
	for _, c := range []struct {
		pattern, applyTo, key, says string
		severity                    ops.Severity
	}{
		{`^(?!amq\.)`, "exchanges", "federation-upstream-set", s.ladder.DeliveryExchange(), ops.Error},
		{`inbox|level-01`, "all", "federation-upstream", "the queues " + s.ladder.Level(1), ops.Error},
		{`^inbox`, "queues", "federation-upstream", "the failed queues inbox.failed", ops.Warning},
	} {
		p := brokertest.Policy{Pattern: c.pattern, ApplyTo: c.applyTo, Definition: map[string]any{c.key: "all"}}
		require.NoError(t, broker.SetPolicy(testwait.Context(t), s.vhost, "federate", p))
		found := s.findsSaying(ops.PolicyFederation, "policy federate", c.says)
		assert.Equal(t, c.severity, found.Severity)

		p.Pattern = regexp.MustCompile(`pattern to (\S+)`).FindStringSubmatch(found.Remedy)[1]
		require.NoError(t, broker.SetPolicy(testwait.Context(t), s.vhost, "federate", p))
		s.until("the repair has worked", func() bool { return len(s.inspect().Findings) == 0 })
		// The broker's own matching agrees, and the user's objects are still federated.
		matched, err := broker.Ctl(testwait.Context(t), "eval", fmt.Sprintf(`[N || N <- [%q, %q], re:run(N, %q) =/= nomatch].`, s.ladder.Level(1), boundQueue, p.Pattern))
		require.NoError(t, err)
		assert.Contains(t, matched, `["inbox"]`)
	}
}

func TestExpiresPolicyOfADeletedFailedQueue(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 2})
	require.NoError(t, s.operator.Declare(fixture.Unhurried(t), ops.ConsumerObjects{Queue: "mailer", Destinations: []string{"mail"}}))
	// No Consumer uses the bound queue, so it is not expected to have a failed queue.
	s.putPolicy("tidy", `\.failed$`, 0, map[string]any{"expires": 3_600_000})
	deleteQueue("mailer.failed")(s)
	found := s.findsSaying(ops.PolicyExpires, "policy tidy", "do not exist")
	assert.Contains(t, found.Problem, "It applies to mailer.failed.")
	assert.Equal(t, ops.Error, found.Severity)

	named := s.beside(s.ladder.Config(), func(c *ops.Config) { c.FailedQueues = []string{"other.failed"} })
	named.findsSaying(ops.PolicyExpires, "policy tidy", "other.failed")

	s.putPolicy("tidy", `^temporary\.`, 0, map[string]any{"expires": 3_600_000})
	s.until("the repair has worked", func() bool { return len(s.inspect().Findings) == 0 })
}
