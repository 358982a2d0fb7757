package main

import (
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/ops"
)

// assertListFits runs a command on a terminal of 80 columns, and looks for patterns in its output.
func assertListFits(t *testing.T, flags []string, line string, patterns ...string) {
	t.Helper()
	r := onTerminal(t, slices.Concat(flags, strings.Fields(line))...)
	t.Logf("%s\n%s", line, r.out)
	require.Zero(t, r.code)
	assertFits(t, r.out, 80)
	assert.NotContains(t, r.out, `\`)
	for _, pattern := range patterns {
		assert.Regexp(t, pattern, r.out)
	}
}

func TestMessageListsFit(t *testing.T) {
	t.Parallel()
	s := newFailedFixture(t, 1, func(int) string { return "{\n  \"to\": \"" + sampleName + "\"\n}" })
	assertListFits(t, s.flags, "failed list mailer", `\nm0 .* 09:00 .*provider down +\{ "to": "注文.*…\n`)
	for _, id := range []string{sampleUUID, sampleName} {
		require.NoError(t, s.ch.PublishWithContext(t.Context(), "", "mailer.failed", false, false, amqp.Publishing{MessageId: id, Headers: amqp.Table{
			ladder.HeaderFailureQueue: sampleName, ladder.HeaderFailureReason: sampleError, ladder.HeaderFailureLast: time.Now().UnixMilli(),
		}}))
		require.Zero(t, s.do("publish", strings.Repeat("mail-", 20)+"17", "0s", "--message-id", id, "--body", sampleName).code)
	}
	s.await("mailer.failed", 3)
	assertListFits(t, s.flags, "failed list mailer", sampleUUID+` .*acme.* refused\n注文.*….*-17 `, "Not shown: destination, ")
	eventually(t, func() bool { return len(rowsOf(t, s.do("parking", "list", "-o", "csv"))) == 2 })
	assertListFits(t, s.flags, "parking list", sampleUUID+` +mail-.*….*-17 `)
}

func TestJournalListsFit(t *testing.T) {
	t.Parallel()
	s, now := newJournalFixture(t), time.Now().UnixMilli()
	later := now + time.Hour.Milliseconds()
	for queue, id := range map[string]string{"hooks": sampleUUID, sampleName: sampleName} {
		s.write(0,
			journal.Note{Kind: journal.Retried, Time: now, Next: later, Queue: queue, Destination: queue, ID: id, Attempt: 1, Reason: sampleError + "\n"},
			journal.Note{Kind: journal.Holding, Time: later, Since: now, Next: later, Ref: "h" + id, Queue: queue, Reason: sampleError},
			journal.Note{Kind: journal.KeyHolding, Time: later, Since: now, Next: 1, Ref: "k" + id, Queue: queue, Key: sampleName, Reason: sampleError, LastError: "429"},
			journal.Note{Kind: journal.Acted, Time: now, Since: now, Ref: "a" + id, Action: "replay", Queue: queue, By: "anna", Comment: sampleName, Count: 7, Unfinished: true},
		)
	}
	assertListFits(t, s.flags, "retries list", sampleUUID+` +hooks +in \w+ .*acme.*fused\n`)
	assertListFits(t, s.flags, "retries list hooks", `acme\.example.* refused\n`)
	assertListFits(t, s.flags, "retries count", `\nhooks +1 .*\n  Post .*acme\.example.* refused\n`)
	assertListFits(t, s.flags, "retries count --per 1h", `^from `)
	assertListFits(t, s.flags, "retries holds", `\nhooks .* in \w+ .*acme`, `\n注文.*-17 +hooks .* next message .*429\n`)
	assertListFits(t, s.flags, "history", sampleUUID+` +retried.*used\n`, "Not shown: .*program")
	assertListFits(t, s.flags, "history "+sampleUUID, ` retried, next after 1h +shop\n  Post .*acme\.example.* refused\n`)
	assertListFits(t, s.flags, "history unknown", `held\skey`)
	assertListFits(t, s.flags, "actions", `anna +replay +hooks +7\+ unfinished +note: `)
}

func TestTimerListsFit(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	s.schedule(s.pool, "trial:17", time.Hour, `{"to":"`+strings.Repeat("注", timerBodyBytes)+`"}`)
	assertListFits(t, s.line(), "list --until 2h", `\nreminders +trial:17 .*\{"to":"注+…\n`)
	assert.Regexp(t, ` error +body\n.*注"\.\.\.\n$`, s.do("list", "--until", "2h").out)
	s.schedule(s.pool, sampleName, time.Hour, "")
	assertListFits(t, s.line(), "list reminders", `\n注文.*….*-17 `)
	assertListFits(t, s.line(), "list", `^reminders\n`)
	s.repeat(strings.Repeat("reports-", 12)+"eu", sampleName)
	assertListFits(t, s.line(), "schedules", `\nreport.*-eu +注文.*-17 +30 8 1 1 \* .*active +in `)
}

func TestExplanationsAndCanaryFit(t *testing.T) {
	t.Parallel()
	assertListFits(t, nil, "explain 42s", ` ([01]\.){25}email.delivery\n`)
	assertListFits(t, nil, "explain 300d --slack 1% --name "+strings.Repeat("shop", 12), `shop.*….*level-24\n`)
	assertListFits(t, nil, "timers explain @daily --most 2 --zone America/Argentina/Buenos_Aires", `00:00:00 -03 .* 1d\n`)
	report := &ops.CanaryReport{
		Holding: []ops.Probe{{Queue: sampleName}},
		Paths:   []ops.PathReport{{Path: "parking", Result: ops.PathFailed, Detail: sampleName + " " + sampleError}},
	}
	text := printOnTerminal(t, func(out io.Writer) {
		require.NoError(t, printCanary(out, report))
		require.NoError(t, printCanaryPaths(out, report))
	})
	assertFits(t, text, 80)
	assert.Regexp(t, `(?s)LOST\n.*parking +FAILED.*refused\n`, text)
}
