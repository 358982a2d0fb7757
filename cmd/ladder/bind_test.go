package main

import (
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFirstBindingWithoutTheAPINamesTheRepair(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	without := func(arguments ...string) ran {
		return command(t, append([]string{"--levels", "5", "--unit", "100ms", "--url", address, "--management-url=", patient}, arguments...)...)
	}
	require.Equal(t, exitOK, without("declare").code)
	for queue, arguments := range map[string][]string{"bound": {"bind", "bound", "a"}, "pod": {"declare", "--consumer", "pod=b"}} {
		_, err := channel(t, address).QueueDeclare(queue, true, queue == "pod", false, false,
			amqp.Table{"x-queue-type": "classic", "x-max-length": 1, "x-overflow": "reject-publish"})
		require.NoError(t, err)
		r := without(arguments...)
		assert.Equal(t, exitOK, r.code, r.err)
		assert.Contains(t, r.err, "--management-url <URL> isolate "+queue)
	}
	r := command(t, append(flags, "isolate", "bound", "pod")...)
	assert.Equal(t, exitOK, r.code, r.err)
}
