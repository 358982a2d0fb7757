package main

import (
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPauseAndResume(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	flags = append(flags, "--levels", "1")
	do, ch := succeeding(t, flags), channel(t, address)
	try := func(arguments ...string) ran { return command(t, slices.Concat(flags, arguments)...) }
	do("declare --consumer inbox=a")
	r := try("pause", "inbxo")
	assert.NotZero(t, r.code)
	assert.Contains(t, r.err, `there is no queue "inbxo". Did you mean "inbox"?`)

	_, err := ch.Consume("inbox", "raw", false, false, false, false, nil)
	require.NoError(t, err)
	r = try("pause", "inbox", "--wait", "1s")
	assert.Equal(t, exitNegative, r.code)
	assert.Contains(t, r.out, "Still at work: 1 consumer.")
	assert.NotContains(t, r.out, "can miss")
	assert.JSONEq(t, `{"queue": "inbox", "paused": true, "consumers": 1}`, try("--management-url=", "pause", "inbox", "--wait", "1s", "-o", "json").out)
	require.NoError(t, ch.Cancel("raw", false))
	assert.Contains(t, do("pause inbox").out, "No consumer takes new messages")
	assert.Regexp(t, `(?s)queue-paused: queue inbox.*resume\s+inbox`, try("inspect").out)

	assert.Contains(t, try("pause", "inbox", "--for", "0s").err, "a pause of 0s: must be between 1s and 365d")
	assert.Regexp(t, `inbox is paused for 2d, until 20.* UTC`, do("--operator anna pause inbox --for 2d --note outage").out)
	assert.Regexp(t, `began at .* ends at .*"anna" paused it, with the note "outage"`, try("inspect").out)
	assert.Contains(t, do("pause inbox --for 1h -o json").out, `"paused_until"`)

	assert.JSONEq(t, `{"queue": "inbox", "paused": false, "was_paused": true}`, do("resume inbox -o json").out)
	assert.Contains(t, do("resume inbox").out, "inbox was not paused")

	_, err = ch.Consume("inbox", "again", false, false, false, false, nil)
	require.NoError(t, err)
	assert.Contains(t, try("pause", "inbox", "--for", "5s", "--wait", "5s").out, "can miss a pause")
}

func TestPauseNoticesAResumeWhileItWaits(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	flags = append(flags, "--levels", "1")
	do, ch := succeeding(t, flags), channel(t, address)
	do("declare --consumer inbox=a")
	_, err := ch.Consume("inbox", "busy", false, false, false, false, nil)
	require.NoError(t, err)
	// The command prints its first line after the pause has begun, and before it waits.
	out := &writerWithHook{before: sync.OnceFunc(func() { do("resume inbox") })}
	code := run(t.Context(), slices.Concat(flags, []string{"pause", "inbox", "--wait", "1s"}), streams{out: out, err: out})
	assert.Equal(t, exitNegative, code)
	assert.Contains(t, out.String(), "Another operator has resumed inbox")
}

type writerWithHook struct {
	strings.Builder
	before func()
}

func (w *writerWithHook) Write(p []byte) (int, error) {
	w.before()
	return w.Builder.Write(p)
}

// A consumer may need 20 seconds to notice a pause, and can stay subscribed while it finishes two
// rounds of prefetched messages. A real consumer checks at a random time, so this one plays the
// worst case.
func TestFaultLongPauseWaitsForBusyConsumers(t *testing.T) {
	t.Parallel()
	const noticeTime, handlerTime = 20 * time.Second, 8 * time.Second
	flags, address := at(t)
	do, ch := succeeding(t, append(flags, "--levels", "1")), channel(t, address)
	do("declare --consumer inbox=a")
	_, err := ch.Consume("inbox", "busy", false, false, false, false, nil)
	require.NoError(t, err)
	leaving := time.AfterFunc(noticeTime+2*handlerTime, func() { _ = ch.Cancel("busy", false) })
	defer leaving.Stop()
	assert.Contains(t, do("pause inbox").out, "No consumer takes new messages")
}

func TestMigrateKeepsQueuesPaused(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	flags = append(flags, "--levels", "1")
	do := succeeding(t, flags)
	do("--name old declare --consumer inbox=a;other=b;timed=c")
	do("--name old --operator anna pause timed --for 1h --note outage")
	do("--name old pause inbox")
	r := command(t, append(flags, "migrate", "--from-name", "old")...) // no consumer is deployed yet
	assert.Contains(t, r.err, "inbox is paused in ladder.1x100ms")
	assert.Subset(t, exchangesAt(t, address), []string{"ladder.1x100ms.level-paused.inbox", "ladder.1x100ms.echo-paused.inbox"})
	assert.NotContains(t, exchangesAt(t, address), "ladder.1x100ms.level-paused.other")
	assert.Regexp(t, `queue timed\n.* ends at .*"anna" paused it, with the note "outage"`, command(t, append(flags, "inspect")...).out)
}
