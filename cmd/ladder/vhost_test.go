package main

import (
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

// This file tests the command in virtual hosts that have their own policies and limits.

func TestPolicyWithoutAnEffectIsANote(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	uri, err := amqp.ParseURI(address)
	require.NoError(t, err)
	policy := brokertest.Policy{Pattern: ".*", ApplyTo: "queues", Definition: map[string]any{"dead-letter-exchange": "amq.fanout"}}
	require.NoError(t, brokertest.For(t).Broker.SetPolicy(t.Context(), uri.Vhost, "dead", policy))
	do := succeeding(t, flags)
	do("declare")
	assert.Contains(t, do("verify").out, "policy-dead-letter")
	assert.Contains(t, do("status").out, "policy-dead-letter")
}

func TestQueueLimitNamesTheWayBack(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	uri, err := amqp.ParseURI(address)
	require.NoError(t, err)
	require.NoError(t, brokertest.For(t).Broker.LimitQueues(t.Context(), uri.Vhost, 3))
	declared := command(t, append(flags, "declare")...)
	assert.Equal(t, 1, strings.Count(declared.err, "raise that limit"), declared.err)
	assert.NotContains(t, declared.err, "--force")
	assert.Regexp(t, "raise that limit.*--force", command(t, append(flags, "remove", "--yes")...).err)
	do := succeeding(t, flags)
	do("remove --yes --force")
	do("--levels 2 declare")
}
