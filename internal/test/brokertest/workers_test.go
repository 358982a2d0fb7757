package brokertest

import (
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/testserver"
)

func TestSharedBrokerSurvivesAWorkerWithoutAQueue(t *testing.T) {
	t.Parallel()
	testserver.Needed(t)
	b, err := startShared(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, b.Close()) })
	report := func() string {
		var out strings.Builder
		b.reportOrphans(&out)
		return out.String()
	}
	assert.Empty(t, report())

	require.NoError(t, b.Eval(t.Context(), `
		{ok, _} = supervisor:start_child(rabbit_fifo_dlx_sup, [rabbit_misc:r(<<"/">>, queue, <<"deleted">>)]),
		(fun Wait(Tries) when Tries > 0 ->
			supervisor:which_children(rabbit_fifo_dlx_sup) == [] orelse begin timer:sleep(100), Wait(Tries - 1) end
		end)(600).`), "the worker ends, and its supervisor does not")

	conn, err := amqp.Dial(b.AMQPURL())
	require.NoError(t, err)
	defer func() { assert.NoError(t, conn.Close()) }()
	ch, err := conn.Channel()
	require.NoError(t, err)
	_, err = ch.QueueDeclare("level", true, false, false, false, amqp.Table{
		"x-queue-type": "quorum", "x-overflow": "reject-publish", "x-dead-letter-strategy": "at-least-once", "x-dead-letter-exchange": "",
	})
	require.NoError(t, err)

	// This process stands in for a worker that still waits for a queue that was never created.
	require.NoError(t, b.Eval(t.Context(), `ets:insert(brokertest_guard, {rabbit_misc:r(<<"/">>, queue, <<"refused">>), spawn(timer, sleep, [infinity])}).`))
	assert.Regexp(t, `^brokertest: ORPHANED WORKER of queue deleted in virtual host /: .*\n.* of queue refused .*\n$`, report())
}
