package main

import (
	"context"
	"slices"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

// TestReplayIncomplete runs the command that the failure's reason names for a message with
// unreadable headers.
func TestReplayIncomplete(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	c, err := ladder.NewConsumer(fixture.Small(t), ladder.ConsumerConfig{Connection: fixture.ConnectionTo(address), Queue: "mailer"})
	require.NoError(t, err)
	handled := make(chan string, 1)
	fixture.StartConsumer(t, c, func(_ context.Context, d *ladder.Delivery) error { handled <- d.MessageId; return nil })
	require.NoError(t, channel(t, address).Publish("", "mailer", false, false, amqp.Publishing{MessageId: "m1", Headers: amqp.Table{"list": make([]any, 9000)}}))
	fixture.WaitForCount(t, address, "mailer.failed", 1)
	connection := flags[4:] // without the geometry
	listed := command(t, slices.Concat(flags, []string{"failed", "list", "mailer", "-o", "json"})...).out
	fixture.WaitForCount(t, address, "mailer.failed", 1)
	advice := strings.Fields(strings.Split(listed, "`")[1])[1:]

	r := command(t, slices.Concat(advice[:len(advice)-2], connection, []string{"mailer"})...)
	assert.Equal(t, 1, r.code)
	assert.Contains(t, r.out+r.err, "--incomplete")
	r = command(t, slices.Concat(advice, connection)...)
	require.Zero(t, r.code, r.err)
	assert.Equal(t, "m1", fixture.Receive(t, handled))
}
