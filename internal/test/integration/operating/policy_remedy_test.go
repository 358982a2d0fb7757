package operating_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/shelltest"
	"github.com/rabbitladder/ladder/ops"
)

func TestFaultLongPrintedCommandTakesAPolicyOffTheEntryQueues(t *testing.T) {
	t.Parallel()
	const queue = "orders.inbox"
	s := newSite(t, brokertest.Controlled(t), ladder.Config{Name: "orders", Levels: 1})
	ctx := fixture.Unhurried(t)
	require.NoError(t, s.operator.Declare(ctx, ops.ConsumerObjects{Queue: queue, Destinations: []string{"order"}}))
	setPolicy("queues", `s\.inbox$`, false, map[string]any{"dead-letter-routing-key": "dead"})(s)
	setPolicy("queues", `s\.inbox$|^other$`, true, map[string]any{"expires": 3_600_000})(s)
	_, report := s.reports(ops.PolicyExpires, "operator policy harm", s.ladder.EntryQueue(queue))
	require.Equal(t, []string{"error policy-dead-letter policy harm", "error policy-expires operator policy harm"}, headlines(report))

	for _, f := range report.Findings {
		_, command, found := strings.Cut(f.Remedy, "`rabbitmqctl ")
		require.True(t, found, f.Remedy)
		command, _, _ = strings.Cut(command, "`")
		output, err := s.broker.Ctl(ctx, shelltest.Words(t, command)...)
		require.NoError(t, err, output)
	}
	s.healthy()
	// Ask the broker, because an inspection matches the patterns itself.
	const assertPolicies = `[{ok, Q}, {ok, E}] = [rabbit_amqqueue:lookup(rabbit_misc:r(<<%q>>, queue, N)) || N <- [<<%q>>, <<%q>>]],
		[<<"dead">>, 3600000, undefined, undefined] = [rabbit_policy:get(K, X) || X <- [Q, E], K <- [<<"dead-letter-routing-key">>, <<"expires">>]].`
	assert.NoError(t, s.broker.Eval(ctx, fmt.Sprintf(assertPolicies, s.vhost, queue, s.ladder.EntryQueue(queue))))
}
