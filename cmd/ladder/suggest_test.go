package main

import (
	"context"
	"errors"
	"log/slog"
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
	"github.com/rabbitladder/ladder/internal/test/shelltest"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops"
)

const smallLadder = "ladder --unit 100ms --levels 5 "

func TestErrorsNameTheCommandThatHelps(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	broker := brokertest.For(t).Broker
	uri, err := amqp.ParseURI(address)
	require.NoError(t, err)
	require.NoError(t, broker.AddUser(t.Context(), uri.Vhost, "password", uri.Vhost, "^$", "^$", "^$"))
	t.Cleanup(func() { _ = broker.DeleteUser(context.WithoutCancel(t.Context()), uri.Vhost) })
	powerless := broker.UserURL(uri.Vhost, "password", uri.Vhost)
	l, err := ladder.New(ladder.Config{Levels: 5, Unit: 100 * time.Millisecond})
	require.NoError(t, err)
	connection := func(url string) *ladder.Connection {
		return brokertest.Steered(&ladder.Connection{URLs: []string{url}, SetupTimeout: limit, Logger: slog.New(slog.DiscardHandler)})
	}
	publisher := func(l *ladder.Ladder, url string, passive bool) *ladder.Publisher {
		p, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: connection(url), Passive: passive})
		require.NoError(t, err)
		t.Cleanup(func() { _ = p.Close(context.WithoutCancel(t.Context())) })
		return p
	}
	consume := func(url string) error {
		c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: connection(url), Queue: "my orders", Passive: true})
		require.NoError(t, err)
		return c.Run(t.Context(), func(context.Context, *ladder.Delivery) error { return nil })
	}
	expect := func(err, is error, command string) {
		t.Helper()
		assert.ErrorIs(t, err, is)
		assert.ErrorContains(t, err, "; try `"+smallLadder+command+"`")
	}

	err = publisher(l, address, true).Publish(t.Context(), "a", amqp.Publishing{})
	expect(err, ladder.ErrTopologyMissing, "declare")
	assert.True(t, ladder.SafeToRetry(err))
	expect(publisher(l, address, true).PublishBatch(t.Context(), []ladder.Message{{Destination: "a"}}), ladder.ErrTopologyMissing, "declare")
	expect(consume(address), ladder.ErrTopologyMissing, "declare --consumer 'my orders'")
	assert.Contains(t, command(t, append(flags, "parking", "list")...).err, "; try `"+smallLadder+"declare`")

	require.Equal(t, exitOK, command(t, append(flags, "declare", "--consumer", "my orders")...).code)
	assert.NotContains(t, command(t, append(flags, "failed", "list", "typo")...).err, "try `")
	expect(publisher(l, powerless, false).Ping(t.Context()), ladder.ErrAccessRefused, "permissions publisher")
	expect(consume(powerless), ladder.ErrAccessRefused, "permissions consumer --queue 'my orders' --passive")
	assert.Contains(t, command(t, slices.Concat(flags[:4], []string{patient, "--url", powerless, "declare"})...).err, "; try `"+smallLadder+"permissions operator`")
	err = publisher(l, broker.UserURL(uri.Vhost, "wrong", uri.Vhost), false).Ping(t.Context())
	require.ErrorIs(t, err, ladder.ErrAccessRefused)
	assert.NotContains(t, err.Error(), "try `", "no command repairs a password")

	classic, err := ladder.New(ladder.Config{Levels: 5, Unit: 100 * time.Millisecond, QueueType: ladder.Classic})
	require.NoError(t, err)
	err = publisher(classic, address, false).Ping(t.Context())
	require.ErrorAs(t, err, new(*ladder.TopologyMismatchError))
	assert.ErrorContains(t, err, "; try `ladder --queue-type classic --unit 100ms --levels 5 inspect`")
}

func TestLogsNameTheCommandThatHelps(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	do := func(arguments ...string) { command(t, slices.Concat(flags, arguments)...) }
	do("declare", "--consumer", "my orders=work")
	l, err := ladder.New(ladder.Config{Levels: 5, Unit: 100 * time.Millisecond})
	require.NoError(t, err)
	logged := make(brokertest.Log, 1000)
	c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection: brokertest.Steered(&ladder.Connection{URLs: []string{address}, SetupTimeout: limit, Logger: slog.New(slog.NewTextHandler(logged, nil))}),
		Queue:      "my orders", Passive: true,
	})
	require.NoError(t, err)
	expect := func(message, command string) {
		t.Helper()
		assert.Contains(t, logged.WaitFor(t, message), ` help="`+smallLadder+command+`"`)
	}
	do("pause", "my orders")
	require.NoError(t, channel(t, address).PublishWithContext(t.Context(), "", "my orders", false, false, amqp.Publishing{
		Headers: amqp.Table{ladder.HeaderNotBefore: time.Now().Add(-time.Hour).UnixMilli()},
	}))
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		ended <- c.Run(ctx, func(context.Context, *ladder.Delivery) error { return ladder.Permanent(errors.New("no")) })
	}()
	defer func() { stop(); assert.NoError(t, <-ended) }()
	expect("passive consumer", "declare --consumer 'my orders'")
	expect("queue is paused", "resume 'my orders'")
	do("resume", "my orders")
	expect("message is late", "inspect")
	expect("goes to the failed queue", "failed list 'my orders'")
}

func TestPrintedCommandsKeepTheirNames(t *testing.T) {
	t.Parallel()
	var line commandLine
	parser, err := kong.New(&line, kong.Bind(configCache{}))
	require.NoError(t, err)
	l, err := ladder.New(ladder.Config{Name: "-it's `mine`"})
	require.NoError(t, err)
	for _, name := range shelltest.Names() {
		printed := escapeControls(commandline.Complete(commandline.For("resume", name), l), "")
		_, err := parser.Parse(shelltest.Words(t, printed[1:len(printed)-1])[1:])
		require.NoError(t, err, printed)
		assert.Equal(t, []string{l.Config().Name, name}, []string{*line.Name, line.Resume.Queue})

		vhost, first := []string{"-p", name}, []string{name}
		if strings.HasPrefix(name, "-") {
			vhost, first = []string{"--vhost=" + name}, []string{"--", name}
		}
		var out strings.Builder
		require.NoError(t, printPermissions(escapingWriter{&out}, name, name, ops.Permissions{Configure: name}))
		assert.Equal(t, slices.Concat([]string{"rabbitmqctl", "set_permissions"}, vhost, first, []string{name, "", ""}), shelltest.Words(t, out.String()))
		policy := ops.ParkingPolicy{VHost: name, Name: name, Pattern: name, ApplyTo: "all"}
		assert.Equal(t, slices.Concat([]string{"rabbitmqctl", "set_policy"}, vhost, []string{"--priority", "0", "--apply-to", "all"}, first, []string{name, "null"}),
			shelltest.Words(t, escapeControls(policy.Command(), "")))
	}
}
