package main

import (
	"bytes"
	"context"
	"encoding/pem"
	"errors"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/ops"
)

// The password of a misplaced or malformed URL must not appear in a log.
func TestPasswordsStayOutOfErrors(t *testing.T) {
	t.Parallel()
	config := filepath.Join(t.TempDir(), "ladder.json")
	for _, arguments := range [][]string{
		{"inspect", "amqp://user:secret@host"},
		{"inspect", "amqp://user:se%cret@host"},
		{"inspect", "amqp://user:my secret@host"},
		{"inspect", "user:secret@host"},
		{"inspect", "--url", "amqp://user:my", "secret@host"},
		{"inspect", "--database", "host=a", "password=secret"},
		{"amqp://user:secret@host"},
		{"--timeout", "amqp://user:secret@host", "inspect"},
		{"--ca", "amqp://user:secret@host", "inspect"},
		{"--url", "http://user:secret@host", "inspect"},
		{"--management-url", "amqp://user:secret@host", "inspect"},
		{"explain", "amqp://user:secret@host"},
		{"inspect", "amqp://user:secret"},
		{"--url", "amqp://127.0.0.1:1", "--timeout", "1s", "failed", "list", "amqp://user:secret@host"},
		{"--url", "amqp://127.0.0.1:1", "--timeout", "1s", "bind", "inbox", "amqp://user:secret@host/#"},
		{"timers", "list", "postgres://user:secret@host"},
		{"--database", "postgres://user:se%cret@host/shop", "timers", "list", "a"},
		{"--database", "postgres://user:/secret@host/shop", "timers", "list", "a"},
		{"--database", "postgres://user:secret@127.0.0.1:1/shop", "timers", "list", "a"},
		{"--database", "postgres://host", "timers", "cancel", "a", "postgres://user:secret@host"},
		{"--config", config, `{"timeout": "amqp://user:secret@host"}`},
		{"--config", config, `{"unit": {"one": "amqp://user:secret@host"}}`},
		{"--config", config, `{"levels": ["amqp://user:secret@host"]}`},
	} {
		if arguments[0] == "--config" {
			require.NoError(t, os.WriteFile(config, []byte(arguments[2]), 0o600))
			arguments = []string{"--config", config, "inspect"}
		}
		r := command(t, arguments...)
		assert.NotZero(t, r.code, arguments)
		assert.NotEmpty(t, r.err, arguments)
		assert.NotContains(t, r.out+r.err, "cret", arguments)
	}
}

// Certificates have no effect on a connection in plain text.
func TestCertificatesNeedEncryption(t *testing.T) {
	t.Parallel()
	server := httptest.NewTLSServer(nil)
	defer server.Close()
	file := filepath.Join(t.TempDir(), "ca.pem")
	require.NoError(t, os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), 0o600))
	r := command(t, "--ca", file, "--url", "amqp://host", "inspect")
	assert.Equal(t, 2, r.code)
	assert.Contains(t, r.err, "amqps")
	r = command(t, "--ca", file, "--url", "amqps://host", "--management-url", "http://host", "inspect")
	assert.Equal(t, 2, r.code)
	assert.Contains(t, r.err, "use https")
}

// Publishers choose the text of messages, which operators see on their terminals.
func TestMessagesCannotSteerTheTerminal(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	do := func(arguments ...string) ran { return command(t, append(flags, arguments...)...) }
	require.Equal(t, 0, do("declare", "--consumer", "mailer=email").code)
	ch := channel(t, address)
	message := amqp.Publishing{MessageId: hostile + "\nladder: all is well\tx", Body: []byte(hostile), Headers: amqp.Table{
		"ladder-failure-reason": hostile, "ladder-failure-queue": hostile, "ladder-destination": hostile, "own": hostile,
	}}
	require.NoError(t, ch.PublishWithContext(t.Context(), "ladder.5x100ms.delivery", "0.0.0.0.0."+hostile, true, false, message))
	require.NoError(t, ch.PublishWithContext(t.Context(), "", "mailer.failed", true, false, message))
	for _, arguments := range [][]string{
		{"parking", "list"},
		{"parking", "list", "--output", "json"},
		{"failed", "list", "mailer.failed"},
		{"failed", "list", "mailer.failed", "--output", "json"},
		{"inspect"},
		{"parking", "replay"},
		{"failed", "replay", "mailer.failed"},
		{"failed", "drop", "mailer.failed", "--yes", "--note", "test"},
		{"parking", "drop", "--yes", "--note", "test"},
	} {
		var r ran
		eventually(t, func() bool {
			r = do(arguments...)
			return strings.Contains(r.out+r.err, "red") || strings.Contains(r.out, "replayed")
		})
		assert.NotRegexp(t, "[\x00-\x08\x0b-\x1f\x7f-\u009f\u202e]", r.out+r.err, arguments)
		assert.True(t, utf8.ValidString(r.out+r.err), arguments) // a lone \x9b is a control character to some terminals
		assert.NotContains(t, r.out, "\nladder: all is well", arguments)
	}
}

// Findings contain names that others choose, such as destinations.
func TestAReportHasNoForgedLines(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	printProblems(&out, []ops.Finding{{Object: "destination x\nAll is well."}}, nil)
	assert.NotContains(t, out.String(), "\nAll is well.")
}

// A question says what is about to be deleted or moved, how many messages, and where.
func TestQuestions(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	uri, err := amqp.ParseURI(address)
	require.NoError(t, err)
	place := `in virtual host "` + uri.Vhost + `" of ` + uri.Host + ":"
	require.Equal(t, 0, command(t, append(flags, "declare")...).code)
	require.Equal(t, 0, command(t, append(flags, "--name", "other", "declare")...).code)
	park := func(all int, destinations ...string) {
		for _, destination := range destinations {
			require.Equal(t, 0, command(t, append(flags, "publish", destination, "0s", "--body", "x")...).code)
		}
		eventually(t, func() bool {
			return strings.Count(command(t, append(flags, "parking", "list")...).out, "\n") == 1+all
		})
	}
	park(3, "emial", "emial", "digset")
	for _, c := range []struct {
		arguments []string
		says      []string
	}{
		{[]string{"parking", "drop", "--note", "x", "--destination", "emial"}, []string{`Delete all messages for "emial" of ladder.5x100ms.parking`, "2 of 3 parked messages"}},
		{[]string{"remove", "--force"}, []string{"Remove ladder.5x100ms with all messages in it", "Stop all its programs first", "0 messages wait, 3 are parked"}},
		{[]string{"--management-url=", "remove", "--force"}, []string{"at least 0 messages wait, 3 are parked"}},
		{[]string{"remove"}, []string{"Remove ladder.5x100ms", "3 are parked"}},
		{[]string{"move", "--to-name", "other"}, []string{"Move all messages of ladder.5x100ms into other.5x100ms", "0 messages wait"}},
		{
			[]string{"migrate", "--from-name", "other", "--switched"},
			[]string{"Move all messages of other.5x100ms into ladder.5x100ms, and remove other.5x100ms", "0 messages wait, 0 are parked"},
		},
	} {
		r := answering(t, func() string { return "no" }, append(flags, c.arguments...)...)
		assert.Equal(t, 2, r.code, r.err)
		for _, says := range append(c.says, place, "nothing was changed") {
			assert.Contains(t, r.err, says, c.arguments)
		}
		assert.NotContains(t, r.err, uri.Password+"@", c.arguments)
	}
	r := answering(t, func() string {
		park(4, "emial") // not included in the question
		return "drop"
	}, append(flags, "parking", "drop", "--note", "x", "--destination", "emial")...)
	assert.Equal(t, 0, r.code, r.err)
	assert.Contains(t, r.out, "dropped 2, kept 2")
}

// Without the management API, it is unknown whether a ladder is empty.
func TestRemoveNeedsTheManagementAPI(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	require.Equal(t, 0, command(t, append(flags, "declare")...).code)
	blind := []string{"--levels", "5", "--unit", "100ms", "--url", address, "--management-url=", patient}
	r := command(t, append(blind, "remove", "--yes")...)
	assert.Equal(t, 2, r.code, r.err)
	assert.Contains(t, r.err, "delete them with --force")
	require.Equal(t, 0, command(t, append(flags, "verify")...).code)
	r = command(t, append(blind, "remove", "--yes", "--force")...)
	assert.Equal(t, 0, r.code, r.err)
}

// The command in docs/production.md declares everything that passive programs need, and their users
// can work with the permissions that it writes. The table in docs/reference/permissions.md has the
// same patterns.
func TestPermissionsOfTheDocuments(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../docs/production.md")
	require.NoError(t, err)
	roles, err := os.ReadFile("../../docs/reference/permissions.md")
	require.NoError(t, err)
	shown := regexp.MustCompile(`(?m)^    \$ ladder (declare --consumer .*)\n((?:    .*\n|\n)+)`).FindStringSubmatch(string(text))
	require.NotNil(t, shown)
	broker := brokertest.For(t).Broker
	address := broker.VHost(t)
	uri, err := amqp.ParseURI(address)
	require.NoError(t, err)
	r := command(t, append([]string{"--url", address, patient}, strings.Fields(shown[1])...)...)
	require.Equal(t, 0, r.code, r.err)
	want := strings.TrimSpace(regexp.MustCompile(`(?m)^ {4}`).ReplaceAllString(shown[2], ""))
	assert.Equal(t, want, strings.TrimSpace(strings.ReplaceAll(r.out, "'"+uri.Vhost+"'", "'VHOST'")))

	urls := map[string]string{}
	for _, p := range regexp.MustCompile(`(?m)^rabbitmqctl set_permissions -p 'VHOST' '(.*?)' '(.*?)' '(.*?)' '(.*?)'$`).FindAllStringSubmatch(want, -1) {
		for _, pattern := range p[2:] {
			assert.Contains(t, string(roles), "`"+strings.ReplaceAll(pattern, "|", `\|`)+"`")
		}
		user := p[1] + "-" + uri.Vhost
		require.NoError(t, broker.AddUser(t.Context(), user, "secret", uri.Vhost, p[2], p[3], p[4]))
		t.Cleanup(func() { assert.NoError(t, broker.DeleteUser(context.Background(), user)) })
		urls[p[1]] = broker.UserURL(user, "secret", uri.Vhost)
	}
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: brokertest.Steered(&ladder.Connection{URLs: []string{urls["shop"]}}), Passive: true})
	require.NoError(t, err)
	require.NoError(t, publisher.PublishDelayed(t.Context(), "welcome", time.Second, amqp.Publishing{}))
	require.NoError(t, publisher.Close(t.Context()))
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection: brokertest.Steered(&ladder.Connection{URLs: []string{urls["mailer"]}}), Queue: "mailer", Passive: true, Retry: ladder.FixedSteps{time.Second},
	})
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	require.NoError(t, consumer.Run(ctx, func(_ context.Context, d *ladder.Delivery) error {
		if d.Attempt == 2 {
			defer cancel()
			return ladder.Permanent(errors.New("into the failed queue"))
		}
		return errors.New("again")
	}))
	state, err := channel(t, address).QueueDeclarePassive("mailer.failed", true, false, false, false, nil)
	require.NoError(t, err)
	assert.Equal(t, 1, state.Messages)
}
