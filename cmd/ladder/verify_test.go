package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestVerifyPrintsNotesAndPasses(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	do := func(arguments ...string) string {
		r := command(t, append(flags, arguments...)...)
		require.Equal(t, exitOK, r.code, r.out+r.err)
		return strings.Join(strings.Fields(r.out), " ")
	}
	ch := channel(t, address)
	subscribe := func(queue string, durable, autoDelete, exclusive bool) {
		_, err := ch.QueueDeclare(queue, durable, autoDelete, exclusive, false, nil)
		require.NoError(t, err)
		require.NoError(t, ch.QueueBind(queue, "#", "events", false, nil))
	}
	require.NoError(t, ch.ExchangeDeclare("events", "topic", true, false, false, false, nil))
	subscribe("billing", true, false, false)
	do("declare", "--exchange", "events")
	assert.Empty(t, do("verify"))

	subscribe("browser", false, false, true)
	subscribe("pod", true, true, false)
	const note = "Exchange events routes to temporary queues: browser, pod."
	eventually(t, func() bool { return strings.Contains(do("verify"), "NOTE: "+note) })
	assert.Contains(t, do("inspect"), "NOTE: "+note)
	assert.Regexp(t, `"notes": ?\[ ?"`+note, do("verify", "--output", "json"))
}
