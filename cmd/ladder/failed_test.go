package main

import (
	"slices"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// addUnmarked stores messages as Spring's RepublishMessageRecoverer does. The second has so large
// headers that it looks like one that a consumer has stored without ours.
func (s findFixture) addUnmarked(queue string) {
	s.Helper()
	for id, trace := range map[string]string{"spring-a": "short", "spring-b": strings.Repeat("at Foo.bar\n", 300)} {
		m := amqp.Publishing{MessageId: id, Headers: amqp.Table{"x-exception-stacktrace": trace}}
		confirm, err := s.ch.PublishWithDeferredConfirm("", queue, false, false, m)
		require.NoError(s, err)
		require.True(s, confirm.Wait())
	}
}

func TestAnErrorQueueOfAnotherLibrary(t *testing.T) {
	t.Parallel()
	const named = " --failed-queues=errors"
	s := newFindFixture(t)
	_, err := s.ch.QueueDeclare("errors", true, false, false, false, nil)
	require.NoError(t, err)
	s.addUnmarked("errors")
	s.fail("errors", "timeout", 1, amqp.Publishing{AppId: "mailer"})

	for line, code := range map[string]int{"list errors": exitOK, "list errors -o csv": exitNegative, "show errors spring-a": exitNegative} {
		r := s.try("failed " + line)
		assert.Equal(t, code, r.code, line)
		assert.Contains(t, r.err, "skipped 2 messages", line)
		assert.Contains(t, r.err, "--failed-queues", line)
	}
	assert.Len(t, rowsOf(t, s.do("failed list errors -o csv"+named)), 3)
	s.awaitAnswer("spring-a", exitOK, "1 failed in errors: no reason recorded", strings.TrimSpace(named))

	timeless := s.try("failed list errors -o json --since=1h --search=short" + named)
	assert.Equal(t, exitNegative, timeless.code)
	assert.Regexp(t, `(?s)skipped 1 message.*"spring-a".*when it failed`, timeless.err)

	const drop = "failed drop errors --note=n"
	r := answering(t, func() string { return "drop" }, slices.Concat(s.flags, strings.Fields(drop+named))...)
	assert.Equal(t, exitNegative, r.code)
	assert.Contains(t, r.err, "1 of 3 ")
	assert.Contains(t, r.out, "dropped 1, kept 2\n")
	assert.Contains(t, r.out, "--unmarked")
	assert.Regexp(t, "dropped 0, kept 2\n.*--failed-queues", s.try(drop+" --yes --unmarked").out)

	assert.Contains(t, s.try("failed replay errors"+named).out, "--to")
	assert.Contains(t, s.do("failed replay errors --to=billing"+named).out, "replayed 2, kept 0\n")
	s.addUnmarked("errors")
	assert.Equal(t, "dropped 2, kept 0\n", s.do(drop+" --yes --unmarked"+named).out)
}

func TestUnmarkedMessagesStayInAConsumersQueue(t *testing.T) {
	t.Parallel()
	const named = " --failed-queues=mailer"
	s := newFindFixture(t)
	_, err := s.ch.QueueDelete("mailer.failed", false, false, false)
	require.NoError(t, err)
	s.addUnmarked("mailer")

	assert.Contains(t, s.do("failed list mailer"+named).err, "skipped 2 messages")
	s.awaitAnswer("spring-a", exitFailed, "2 messages", strings.TrimSpace(named))
	for _, line := range []string{"replay mailer --to=billing", "drop mailer --note=n --yes --unmarked"} {
		r := s.try("failed " + line + named)
		assert.Equal(t, exitNegative, r.code, line)
		assert.Contains(t, r.out, " 0, kept 2\n", line)
	}
}
