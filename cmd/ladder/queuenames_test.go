package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/journal"
)

func TestDescribeUnknownQueue(t *testing.T) {
	t.Parallel()
	known := []string{"webhooks", "a", "b", "c", "d", "e", "webhooks"}
	assert.Equal(t, `there is no queue "webhoks". Did you mean "webhooks"?`, describeUnknownQueue("webhoks", known))
	assert.Equal(t, `there is no queue "webhoks.failed". Did you mean "webhooks"?`, describeUnknownQueue("webhoks.failed", known))
	assert.Equal(t, `there is no queue "x". Known queues: "a", "b", "c", "d", "e" and 1 more.`, describeUnknownQueue("x", known))
	assert.Equal(t, `there is no queue "\x1b".`, describeUnknownQueue("\x1b", nil))
	assert.Equal(t, "webhooks", known[0], "the caller's list keeps its order")
}

func TestAMistypedQueueNamesTheNearest(t *testing.T) {
	t.Parallel()
	s := newJournalFixture(t)
	s.do("declare --consumer webhooks=hook --consumer healthy=other")
	then := time.Now().Add(-time.Hour).UnixMilli()
	s.write(0, journal.Note{Kind: journal.Failed, Time: then, Queue: "webhooks", ID: "a"}, journal.Note{Kind: journal.Failed, Time: then, Queue: "healthy2", ID: "b"})
	do := func(line string) ran { return command(t, slices.Concat(s.flags, strings.Fields(line))...) }
	const hint = `ladder: there is no queue "webhoks". Did you mean "webhooks"?` + "\n"
	for _, api := range []string{"", noAPI + " "} {
		for _, line := range []string{"failed list %s", "failed replay %s", "failed drop %s --yes --note=x", "pause %s", "bind %s hook"} {
			assert.Equal(t, ran{exitFailed, "", hint}, do(api+fmt.Sprintf(line, "webhoks")), api+line)
		}
		for _, line := range []string{"resume %s", "unbind %s x", "retries list %s", "retries count %s --since 1m", "retries holds %s", "history --queue %s", "actions %s"} {
			assert.Contains(t, s.do(api+fmt.Sprintf(line, "webhoks")).err, hint, api+line)
			assert.NotContains(t, s.do(api+fmt.Sprintf(line, "healthy")).err, "no queue", api+line)
			assert.NotContains(t, s.do(api+fmt.Sprintf(line, "healthy2")).err, "no queue", api+line)
		}
	}
	assert.Equal(t, ran{exitOK, "[]\n", hint}, do("retries list webhoks -o json"))
	assert.Equal(t, ran{exitFailed, "", "ladder: the queue \"healthy2\" no longer exists.\n"}, do("failed list healthy2"))
	assert.Contains(t, do("pause helthy").err, `Did you mean "healthy"?`)
	assert.Contains(t, do("--levels=2 bind webhooks hook").err, "declare`", "the ladder is missing, not the queue")

	s.do("--name=other --queue-type=quorum declare --consumer mailer=mail")
	assert.Contains(t, do("--name=other --queue-type=quorum isolate mailer mailr").err, `no queue "mailr". Did you mean "mailer"?`)
}
