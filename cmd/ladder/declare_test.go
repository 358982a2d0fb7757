package main

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/alecthomas/kong"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/ops"
)

func TestFormsOfConsumer(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		values []string
		want   consumerQueues
	}{
		{[]string{"orders"}, consumerQueues{"orders": nil}},
		{[]string{"orders="}, consumerQueues{"orders": nil}},
		{[]string{"a=x,y;b"}, consumerQueues{"a": {"x", "y"}, "b": nil}},
		{[]string{"a=x", "b", "a=y,x", "a"}, consumerQueues{"a": {"x", "y"}, "b": nil}},
		{[]string{`a\;b=x\,y,z=1;`, "c,d=", "-e=x", ""}, consumerQueues{"a;b": {"x,y", "z=1"}, "c,d": nil, "-e": {"x"}}},
	} {
		var declare, definitions commandLine
		for name, line := range map[string]*commandLine{"declare": &declare, "definitions": &definitions} {
			arguments := []string{name}
			for _, value := range c.values {
				arguments = append(arguments, "--consumer", value)
			}
			_, err := kong.Must(line, kong.Bind(configCache{})).Parse(arguments)
			require.NoError(t, err, c.values)
		}
		assert.Equal(t, c.want, declare.Declare.Consumer)
		assert.Equal(t, c.want, definitions.Definitions.Consumer)
	}
	for _, wrong := range [][]string{{}, {"--holding"}, {"orders,payments"}, {"a;;b"}} {
		r := command(t, append([]string{"definitions", "--consumer"}, wrong...)...)
		assert.Equal(t, exitUsage, r.code, wrong)
	}
}

// The command keeps a queue that another program has declared, and warns only if a consumer
// cannot rely on it.
func TestDeclareWithAnotherQueue(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	ch := channel(t, address)
	queues := map[string]amqp.Table{
		"classic":  nil,
		"limited":  {"x-max-length": 100, "x-max-priority": 5, "x-dead-letter-exchange": "dead"},
		"quorum":   {"x-queue-type": "quorum"},
		"counting": {"x-queue-type": "quorum", "x-delivery-limit": 5, "x-dead-letter-exchange": "dead"},
	}
	for _, name := range append(slices.Collect(maps.Keys(queues)), "classic.failed") {
		_, err := ch.QueueDeclare(name, true, false, false, false, queues[name])
		require.NoError(t, err)
	}
	for name := range queues {
		r := command(t, append(flags, "declare", "--consumer", name)...)
		assert.Equal(t, ran{0, "ladder.5x100ms is declared: delays up to 3.1s in steps of 100ms\n" +
			name + " is declared; failed messages go to " + name + ".failed\n", ""}, r)
	}
	_, err := ch.QueueDeclare("inbox", true, true, false, false, nil)
	require.NoError(t, err)
	_, err = ch.QueueDeclare("expiring", true, false, false, false, amqp.Table{"x-expires": 3_600_000})
	require.NoError(t, err)
	_, err = ch.QueueDeclare("log", true, false, false, false, amqp.Table{"x-queue-type": "stream"})
	require.NoError(t, err)
	for name, difference := range map[string]string{"inbox": "auto_delete", "expiring": "x-expires", "log": "x-queue-type"} {
		r := command(t, append(flags, "declare", "--consumer", name+"=welcome")...)
		assert.Equal(t, 0, r.code, r.err)
		assert.Contains(t, r.out, name+" is declared and bound to welcome\n")
		assert.Contains(t, r.err, "queue="+name)
		assert.Contains(t, r.err, difference)
	}
	for name, arguments := range map[string]amqp.Table{
		"capped": {"x-queue-type": "stream", "x-max-length-bytes": 1 << 30}, "brief.failed": {"x-message-ttl": 60_000},
	} {
		_, err = ch.QueueDeclare(name, true, false, false, false, arguments)
		require.NoError(t, err)
		r := command(t, append(flags, "declare", "--consumer", strings.TrimSuffix(name, ".failed"))...)
		assert.Contains(t, r.err, `other arguments" queue=`+name)
	}
	r := command(t, append(flags, "declare", "--consumer", "=welcome")...)
	assert.Equal(t, 2, r.code, r.err)
	assert.Contains(t, r.err, `queue name "": must have 1 to 255 bytes`)
}

func TestAnOperatorOfAQueueCanReplayItsMessages(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	address := broker.VHost(t)
	uri, err := amqp.ParseURI(address)
	require.NoError(t, err)
	var p ops.Permissions
	require.NoError(t, json.Unmarshal([]byte(command(t, "--levels", "2", "permissions", "operator", "--queue", "orders", "-o", "json").out), &p))
	user := "operator-" + uri.Vhost
	require.NoError(t, broker.AddUser(t.Context(), user, "secret", uri.Vhost, p.Configure, p.Write, p.Read))
	t.Cleanup(func() { assert.NoError(t, broker.DeleteUser(context.Background(), user)) })
	as := func(arguments ...string) ran {
		return command(t, append([]string{"--levels", "2", "--url", broker.UserURL(user, "secret", uri.Vhost), patient}, arguments...)...)
	}
	r := as("declare", "--consumer", "orders=order.placed")
	require.Equal(t, 0, r.code, r.err)

	ch := channel(t, address)
	require.NoError(t, ch.Confirm(false))
	confirm, err := ch.PublishWithDeferredConfirm("", "orders.failed", false, false, amqp.Publishing{
		MessageId: "order-17", Headers: amqp.Table{ladder.HeaderFailureReason: "no money", ladder.HeaderFailureQueue: "orders"},
	})
	require.NoError(t, err)
	require.True(t, confirm.Wait())
	assert.Contains(t, as("failed", "list", "orders").out, "order-17")
	r = as("failed", "replay", "orders")
	require.Equal(t, 0, r.code, r.err)
	replayed, found, err := ch.Get("orders", true)
	require.NoError(t, err)
	require.True(t, found)
	assert.Equal(t, "order-17", replayed.MessageId)
	assert.Contains(t, as("declare", "--consumer", "orders2").err, "ACCESS_REFUSED")
}

func TestDeclareWarnsOfArgumentsThatHaveNoEffect(t *testing.T) {
	t.Parallel()
	_, address := at(t)
	_, err := channel(t, address).QueueDeclare("inbox", true, false, false, false, nil)
	require.NoError(t, err)
	l, err := ladder.New(ladder.Config{Levels: 1})
	require.NoError(t, err)
	config := ops.Config{Ladder: l, Connection: brokertest.Steered(&ladder.Connection{URLs: []string{address}, SetupTimeout: limit})}
	var logged strings.Builder
	logTo(&logged)(&config)
	o, err := ops.New(config)
	require.NoError(t, err)
	defer o.Close()
	require.NoError(t, o.Declare(t.Context(), ops.ConsumerObjects{Queue: "inbox", Arguments: map[string]any{"x-max-length": int64(5)}}))
	assert.Contains(t, logged.String(), `other arguments" queue=inbox`)
}

func TestDeclareKeepsTheQueuesOfAUser(t *testing.T) {
	t.Parallel()
	flags, _ := at(t)
	l, err := ladder.New(ladder.Config{Levels: 5, Unit: 100 * time.Millisecond})
	require.NoError(t, err)
	r := command(t, append(flags, "declare", "-o", "json",
		"--user", `comma=Shop.Placed\, Shop_billing,mailer`,
		"--user", `backslash=shop\orders,,`,
		"--user", "twice=orders", "--user", "twice=mailer,orders")...)
	require.Equal(t, exitOK, r.code, r.err)
	var printed struct {
		Permissions map[string]ops.Permissions `json:"permissions"`
	}
	require.NoError(t, json.Unmarshal([]byte(r.out), &printed))
	assert.Equal(t, map[string]ops.Permissions{
		"comma":     ops.ConsumerPermissions(l, []string{"Shop.Placed, Shop_billing", "mailer"}, true),
		"backslash": ops.ConsumerPermissions(l, []string{`shop\orders`}, true),
		"twice":     ops.ConsumerPermissions(l, []string{"orders", "mailer"}, true),
	}, printed.Permissions)
}
