package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// withDeadline returns a message that has failed in mailer as too old.
func withDeadline(id string, left time.Duration) amqp.Publishing {
	return amqp.Publishing{MessageId: id, Headers: amqp.Table{
		ladder.HeaderFailureQueue:  "mailer",
		ladder.HeaderFailureReason: ladder.ErrTooOld.Error(),
		ladder.HeaderDeadline:      time.Now().Add(left).UnixMilli(),
	}}
}

func TestAReplayLeavesExpiredMessages(t *testing.T) {
	t.Parallel()
	s := newFailedFixture(t, 1, func(int) string { return "{}" })
	for _, id := range []string{"late-1", "late-2", "late-3"} {
		require.NoError(t, s.ch.Publish("", "mailer.failed", false, false, withDeadline(id, -time.Hour)))
	}
	s.await("mailer.failed", 4)
	do := func(line string) ran { return s.do(strings.Fields(line)...) }

	r := do("failed replay mailer --dry-run -o json")
	assert.Equal(t, exitNegative, r.code)
	var counts map[string]any
	require.NoError(t, json.Unmarshal([]byte(r.out), &counts))
	assert.Subset(t, counts, map[string]any{"would_replay": 1.0, "kept": 3.0, "kept_expired": 3.0})

	r = do("failed replay mailer")
	require.Equal(t, exitNegative, r.code)
	assert.Equal(t, "replayed 1, kept 3\n  ladder: the deadline has passed: the replay leaves 3 messages\n", r.out)
	assert.Contains(t, r.err, "--levels 1 failed list --expired mailer`")
	assert.Contains(t, r.err, "failed drop --expired --note WHY mailer`")
	assert.NotContains(t, r.err, "too old", "no such message was sent")

	body := filepath.Join(t.TempDir(), "body")
	require.NoError(t, os.WriteFile(body, []byte("new"), 0o600))
	correct := "failed replay mailer --message-id late-1 --body " + body
	r = do(correct)
	assert.Equal(t, exitNegative, r.code)
	assert.Contains(t, r.err, "repeat this command with --expired")

	for _, line := range []string{correct + " --expired", "failed replay mailer --expired"} {
		r = do(line)
		assert.Zero(t, r.code, r.out+r.err)
		assert.NotContains(t, r.err, "--except", "the user has asked for these messages")
	}
	s.await("mailer", 4)
}

func TestExpiredSelectsByTheDeadline(t *testing.T) {
	t.Parallel()
	run := withListed(t, withDeadline("late", -time.Hour), withDeadline("early", time.Hour), amqp.Publishing{MessageId: "none"})
	do := func(line string) ran { return run(strings.Fields(line)...) }
	assert.Regexp(t, `Deadline: .* \(has passed, so a replay needs --expired\)`, do("failed show mailer --expired").out)
	assert.NotContains(t, do("failed show mailer early").out, "has passed")
	for _, format := range []string{"failed VERB mailer --expired", "parking VERB --expired"} {
		verb := func(verb string) ran { return do(strings.Replace(format, "VERB", verb, 1)) }
		assert.Equal(t, []string{"late"}, csvColumn(t, verb("list -o csv"), "message_id"))
		assert.Equal(t, "dropped 1, kept 2\n", verb("drop --yes --note=n").out)
	}
}

func TestTheJournalRecordsExpired(t *testing.T) {
	t.Parallel()
	s := newJournalFixture(t)
	s.do("parking drop --expired --yes --note=n")
	s.awaitOutput("actions -o json", "all messages whose deadline has passed")
}
