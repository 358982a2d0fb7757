package main

import (
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFailedListWithoutAQueueNamesTheQueues(t *testing.T) {
	t.Parallel()
	s := newFailedFixture(t, 3, func(int) string { return "{}" })
	assert.Contains(t, s.do("failed", "list").err, "no queue is bound")
	require.Zero(t, s.do("bind", "mailer", "mail").code)
	require.Zero(t, s.do("declare", "--consumer=billing=bill", "--consumer=healthy=other").code)
	require.NoError(t, s.ch.PublishWithContext(t.Context(), "", "billing.failed", false, false, amqp.Publishing{}))
	s.await("billing.failed", 1)

	r := onTerminal(t, append(s.flags, "failed", "list")...)
	assert.Regexp(t, "(?s)^queue +failed\nmailer +3\nbilling +1\n.*`ladder .*failed list '?mailer'?`", r.out)
	assertFits(t, r.out, 80)
	assert.JSONEq(t, `[{"queue": "mailer", "failed_queue": "mailer.failed", "failed": 3}]`, s.do("failed", "list", "-o", "json", "--most=1").out)
	assert.Equal(t, []string{"3", "1"}, csvColumn(t, s.do("failed", "list", "-o", "csv"), "failed"))
	for _, wrong := range []string{"", "--search=x", "--management-url="} {
		assert.Equal(t, exitUsage, s.do("failed", "list", wrong).code, wrong)
	}
}

func TestFailedListWithoutAQueuePointsToTheSearch(t *testing.T) {
	t.Parallel()
	for filter, want := range map[string]string{
		"--search=ann@example.com": "`ladder --name shop find 'ann@example.com'`",
		"--search=-a b":            "`ladder --name shop find -- '-a b'`",
		"--search= ":               "`ladder --name shop find TEXT`",
		"--message-id=order-17":    "`ladder --name shop find order-17`",
		"--since=1h":               "`ladder --name shop find TEXT`",
	} {
		r := command(t, "--name", "shop", "failed", "list", filter)
		assert.Equal(t, exitUsage, r.code, filter)
		assert.Contains(t, r.err, "filters need a queue")
		assert.Contains(t, r.err, want)
	}
}
