package main

import (
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestParkedForAnExchange(t *testing.T) {
	t.Parallel()
	const key = "ladder.1x1h.parking" // withListed publishes through the default exchange
	do := withListed(t, amqp.Publishing{Headers: amqp.Table{"CC": []any{"0.ladder-exchange~shop~events"}}}, amqp.Publishing{})
	assert.Contains(t, do("parking", "list", "--search", key).out, `exchange shop.events, key "`+key+`"`)
	assert.Contains(t, do("parking", "list", "-o", "json").out, `"to_exchange": "shop.events"`)
	rows := rowsOf(t, do("parking", "list", "--search=shop.events", "-o", "csv"))
	require.Len(t, rows, 1)
	assert.Equal(t, []string{"shop.events", key}, []string{rows[0]["to_exchange"], rows[0]["routing_key"]})

	assert.Contains(t, do("parking", "drop", "--note=old", "--exchange=", "--yes").err, "must not be empty")
	assert.Contains(t, do("parking", "drop", "--note=old", "--exchange=shop.events").err, `all messages for exchange "shop.events"`)
	assert.Equal(t, "dropped 1, kept 1\n", do("parking", "drop", "--note=old", "--exchange=shop.events", "--yes").out)
	assert.NotContains(t, do("parking", "list").out, "shop.events")
}
