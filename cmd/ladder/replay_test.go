package main

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

func TestReplayFlags(t *testing.T) {
	t.Parallel()
	s := newFailedFixture(t, 3, func(int) string { return "{}" })
	_, err := s.ch.QueueDeclare("mail", true, false, false, false, nil)
	require.NoError(t, err)
	for _, wrong := range []string{"--rate=0", "--rate=NaN", "--to=", "--to=mailer.failed"} {
		assert.Equal(t, exitUsage, s.do("failed", "replay", "mailer", wrong).code, wrong)
	}
	assert.Equal(t, "would replay 3, kept 0\n", s.do("failed", "replay", "mailer", "--dry-run").out)
	assert.Contains(t, s.do("parking", "replay", "--dry-run", "-o", "json").out, `"would_replay": 0`)
	assert.Equal(t, "replayed 3, kept 0\n", s.do("failed", "replay", "mailer", "--to=mail", "--rate=100").out)
	s.await("mail", 3)
}

func TestCompressedBodies(t *testing.T) {
	t.Parallel()
	s := newFailedFixture(t, 0, nil)
	for _, m := range [][2]string{{"41", "gzip"}, {"42", "gzip"}, {"43", "br"}} {
		body := fixture.Gzip(t, `"customer-`+m[0]+`"`)
		require.NoError(t, s.ch.PublishWithContext(t.Context(), "", "mailer.failed", false, false, amqp.Publishing{
			MessageId: m[0], ContentType: "application/json", ContentEncoding: m[1], Body: body, Headers: amqp.Table{ladder.HeaderFailureQueue: "mailer"},
		}))
	}
	s.await("mailer.failed", 3)
	r := s.do("failed", "list", "mailer", "--search=customer-42")
	assert.Contains(t, r.out, "customer-42")
	assert.Contains(t, r.err, "The command skipped 1 message that could not be searched.")
	assert.Contains(t, s.do("failed", "list", "mailer", "-o", "json").out, `"text": "\"customer-41\""`)
	assert.Equal(t, `"customer-41"`, rowsOf(t, s.do("failed", "list", "mailer", "-o", "csv"))[0]["body"])

	r = s.do("failed", "drop", "mailer", "--except=customer-42", "--yes", "--note=a test")
	assert.Equal(t, exitNegative, r.code)
	assert.Regexp(t, `^dropped 1, kept 2\n +The command skipped 1 message.*"43".*"br"`, r.out)

	file := filepath.Join(t.TempDir(), "corrected.json")
	require.NoError(t, os.WriteFile(file, []byte("\ufeff{}"), 0o600))
	assert.Equal(t, exitNegative, s.do("failed", "replay", "mailer", "--message-id=43", "--body", file).code)
	assert.Zero(t, s.do("failed", "replay", "mailer", "--message-id=42", "--body", file).code)
	s.await("mailer", 1)
	d, _, err := s.ch.Get("mailer", true)
	require.NoError(t, err)
	unpacked, err := gzip.NewReader(bytes.NewReader(d.Body))
	require.NoError(t, err)
	body, err := io.ReadAll(unpacked)
	require.NoError(t, err)
	assert.Equal(t, "{}", string(body))
}

func TestListsShowWhereAMessageCameFrom(t *testing.T) {
	t.Parallel()
	s := newFailedFixture(t, 0, nil)
	require.NoError(t, s.ch.PublishWithContext(t.Context(), "", "mailer.failed", false, false, amqp.Publishing{Headers: amqp.Table{
		ladder.HeaderFailureQueue: "mailer", ladder.HeaderFailureReason: "busy", ladder.HeaderDestination: "order.created",
		"ladder.origin": amqp.Table{
			"destination": "order.created", "exchange": "shop", "routing-key": "order.created", "user": "alice", "proof": "0017",
			"deaths": []any{amqp.Table{"queue": "shipping", "reason": "expired", "count": int64(2)}},
		},
	}}))
	s.await("mailer.failed", 1)
	assert.Contains(t, s.do("failed", "list", "mailer").out, "order.created from shop")
	var listed []struct {
		Exchange string `json:"exchange"`
		Key      string `json:"routing_key"`
		User     string `json:"claimed_user"`
		Deaths   []struct {
			Queue string `json:"queue"`
			Count int    `json:"count"`
		} `json:"deaths"`
	}
	require.NoError(t, json.Unmarshal([]byte(s.do("failed", "list", "mailer", "-o", "json").out), &listed))
	assert.Equal(t, "[{shop order.created alice [{shipping 2}]}]", fmt.Sprint(listed))
	row := rowsOf(t, s.do("failed", "list", "mailer", "-o", "csv"))[0]
	assert.Equal(t, []string{"shop", "order.created", "alice", "shipping (expired)", "{}"},
		[]string{row["exchange"], row["routing_key"], row["claimed_user"], row["dead_lettered_by"], row["headers"]})
	assert.Contains(t, s.do("failed", "list", "mailer", "--search=0017").out, "No failed message matches")
	for _, format := range []string{"text", "json", "csv"} {
		out := s.do("failed", "list", "mailer", "-o", format).out
		assert.Contains(t, out, "shop", format)
		assert.NotContains(t, out, "0017", "the proof lets a reader guess the password")
	}
}
