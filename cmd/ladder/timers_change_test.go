package main

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/timer"
)

func TestTimersWithAPrefix(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	for _, key := range []string{"a:1", "a:2", "b:1"} {
		s.schedule(s.pool, key, 10*time.Hour, "")
	}
	before := s.listed()
	moved := func() (by []time.Duration) {
		for i, e := range s.listed() {
			by = append(by, e.Due.Sub(before[i].Due))
		}
		return by
	}
	for line, says := range map[string]string{
		"cancel reminders --yes":                        "pass a key or --prefix",
		"cancel reminders a:1 --prefix a: --yes":        "exclude each other",
		"cancel reminders --prefix= --yes":              "must not be empty",
		"cancel reminders --prefix a:":                  "pass --yes",
		"move reminders --prefix a: --by 1h":            "pass --yes",
		"move reminders --prefix a: --delay 1h --yes":   "--prefix needs --by",
		"move reminders --prefix a: --by 0s --yes":      "--prefix needs --by",
		"move reminders --prefix a: --by 1h --delay 1h": "can't be used together",
		"move reminders --prefix a: --yes --by":         "is not a duration",
		"move reminders --prefix a: --by 400d --yes":    "delay too long",
		"cancel reminders --prefix a":                   `use "a:"`,
		"cancel reminders --prefix a --yes":             `use "a:"`,
		"move reminders --prefix a --by 1h":             `use "a:"`,
		"move reminders --prefix a --by 1h --yes":       `use "a:"`,
		"move reminders a:1 --by 1h":                    "--by needs --prefix",
	} {
		r := s.do(strings.Fields(line)...)
		assert.Equal(t, 2, r.code, line)
		assert.Contains(t, r.err, says, line)
	}
	r := s.answering("no", "cancel", "reminders", "--prefix", "a:")
	assert.Equal(t, 2, r.code)
	assert.Contains(t, r.err, "\n  2 timers\n")

	r = s.answering("move", "move", "reminders", "--prefix", "a:", "--by", "-3h")
	assert.Equal(t, "Moved 2 timers.\n", r.out)
	assert.Contains(t, r.err, "due 3h earlier")
	assert.Equal(t, []time.Duration{-3 * time.Hour, -3 * time.Hour, 0}, moved())
	assert.Equal(t, ran{0, "Moved 1 timer.\n", ""}, s.do("move", "reminders", "--prefix", "b:", "--by=1d", "--yes"))
	assert.Equal(t, 24*time.Hour, moved()[2])

	s.leaving("reminders", "a:3", "2100-01-01", 1)
	r = s.do("move", "reminders", "--prefix", "a:", "--by", "1h", "--yes", "-o", "json")
	assert.Equal(t, 1, r.code)
	assert.JSONEq(t, `{"changed": 2, "too_late": 1, "unsendable": 0}`, r.out)
	assert.Equal(t, ran{1, "Cancelled 2 timers.\nIt is too late for 1 timer: being sent, or already arrived.\n", ""}, s.do("cancel", "reminders", "--prefix", "a:", "--yes"))
	assert.Equal(t, ran{0, "Cancelled 1 timer.\n", ""}, s.do("cancel", "reminders", "--prefix", "b:", "--yes"))
	none := ran{1, "There are no such timers: the prefix \"b:\" for reminders. They were sent or cancelled, or never existed.\n", ""}
	assert.Equal(t, none, s.do("cancel", "reminders", "--prefix", "b:", "--yes"))
	assert.Equal(t, none, s.do("move", "reminders", "--prefix", "b:", "--by", "1h", "--yes"))
}

// hold runs a statement in a transaction, which keeps its locks until release is called.
func (s *timerFixture) hold(statement string) (release func()) {
	s.Helper()
	tx, err := s.pool.Begin(s.Context())
	require.NoError(s, err)
	release = func() { _ = tx.Rollback(context.Background()) }
	s.Cleanup(release)
	_, err = tx.Exec(s.Context(), strings.ReplaceAll(statement, "ladder.", s.schema+"."))
	require.NoError(s, err)
	return release
}

func TestNothingChangesAfterATimeout(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	s.schedule(s.pool, "a:1", time.Hour, "")
	s.leaving("reminders", "a:2", never, 1)
	before := s.listed()
	release := s.hold("SELECT FROM ladder.timers, ladder.outbox FOR UPDATE")
	want := ran{exitUnreachable, "", "ladder: the database cannot be reached: it has not answered within 500ms (--timeout): nothing has changed\n"}
	var all sync.WaitGroup
	for _, line := range []string{
		"move reminders --prefix a: --by 1h --yes", "cancel reminders --prefix a: --yes", "resend reminders --prefix a:", "schedule reminders",
		"move reminders a:1 --delay 5h", "cancel reminders a:1 --yes",
	} {
		all.Go(func() {
			const input = `{"key": "a:0", "delay": "2h"}` + "\n" + `{"key": "a:1", "delay": "2h"}`
			assert.Equal(t, want, commandWith(t, input, s.line(strings.Fields(line+" --timeout 500ms")...)...), line)
		})
	}
	all.Wait()
	release()
	release = s.hold("LOCK ladder.timers, ladder.outbox") // waits for the abandoned statements
	assert.Equal(t, want, s.answering("cancel", "cancel", "reminders", "--prefix", "a:", "--timeout", "500ms"), "while it counts")
	release()
	assert.Equal(t, before, s.listed())
}

func TestUnsendableTimersAreListedAndResent(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	assert.Equal(t, ran{0, "There are no such timers.\n", ""}, s.do("list", "--unsendable"))
	s.schedule(s.pool, "waits", time.Hour, "")
	s.leaving("reminders", "a:1", never, 1)
	s.leaving("reminders", "b:1", never, 1)
	s.leaving("reminders", "leaves", "2100-01-01", 1)
	s.leaving("billing", "z", never, 2)

	r := s.do("list", "--unsendable")
	assert.Regexp(t, `^destination +key +due.*\nbilling +z .* unsendable: "too large"\nreminders +a:1 .*\nreminders +b:1 .*\n$`, r.out)
	assert.Contains(t, r.err, "ladder timers resend")
	r = s.do("list", "--unsendable", "--most", "1", "-o", "json")
	assert.Regexp(t, `(?s)"destination": "billing".*"unsendable": true`, r.out)
	assert.Contains(t, r.err, "more timers than this one")
	assert.Regexp(t, `error,unsendable,deadline,deadline_zone,exchange,routing_key\r\n(reminders,[ab]:1,.*,true,,,,\r\n){2}(.*,false,,,,\r\n){2}$`, s.do("list", "reminders", "-o", "csv").out)
	assert.Equal(t, 2, strings.Count(s.do("list", "reminders").out, "unsendable"))

	for _, selection := range []string{"a:1 --delay 1h", "--prefix a: --by 1h --yes"} {
		r = s.do(strings.Fields("move reminders " + selection)...)
		assert.Equal(t, 1, r.code)
		assert.Contains(t, r.out, "ladder timers resend")
		assert.NotContains(t, r.out, "being sent")
	}
	assert.JSONEq(t, `{"resent": 1}`, s.do("resend", "reminders", "--prefix", "a:", "-o", "json").out)
	assert.Equal(t, "b:1", s.listed("--unsendable")[0].Key)
	assert.Equal(t, 0, s.do("resend", "reminders").code)
	assert.Equal(t, ran{1, "There are no such unsendable timers for reminders.\n", ""}, s.do("resend", "reminders"))
}

func TestUnsendableTimersAreCancelled(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	for key, attempts := range map[string]int{"a": 1, "b": 2, "b:1": 1, "b:2": 2, "c": 3} {
		s.leaving("reminders", key, never, attempts)
	}
	assert.Equal(t, ran{0, "The timer is cancelled. Its message will not be sent.\n", ""}, s.do("cancel", "reminders", "a", "--yes"))
	assert.Equal(t, ran{0, "The unsendable timer is deleted. An earlier attempt may have delivered its message.\n", ""}, s.do("cancel", "reminders", "b", "--yes"))
	assert.JSONEq(t, `{"verdict": "too late", "unsendable": true}`, s.do("cancel", "reminders", "c", "--yes", "-o", "json").out)
	assert.Equal(t, ran{0, "Cancelled 1 timer.\nDeleted 1 unsendable timer that an earlier attempt may have delivered.\n", ""},
		s.do("cancel", "reminders", "--prefix", "b:", "--yes"))
	assert.Empty(t, s.listed())
}

func TestResentTimersCanBeCancelledButNotMoved(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	s.leaving("reminders", "a", never, 1)
	require.Equal(t, 0, s.do("resend", "reminders").code)
	assert.Regexp(t, ` 0 +"too large"\n$`, s.do("list", "reminders").out)
	r := s.do("move", "reminders", "a", "--delay", "1h")
	assert.Equal(t, 1, r.code)
	assert.Contains(t, r.out, "waits for another attempt")
	assert.Equal(t, ran{0, "The timer is cancelled. Its message will not be sent.\n", ""}, s.do("cancel", "reminders", "a", "--yes"))
}

func TestTheHelpOfMoveDefinesADay(t *testing.T) {
	t.Parallel()
	assert.Regexp(t, `day\s+is\s+24\s+hours`, command(t, "timers", "move", "--help").out)
}

func TestATimeoutAtTheCommitMayHaveTakenEffect(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	s.schedule(s.pool, "a:1", time.Hour, "")
	s.exec(`CREATE TABLE ladder.gate ();
CREATE FUNCTION ladder.pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN LOCK ladder.gate; RETURN NULL; END';
CREATE CONSTRAINT TRIGGER pass AFTER DELETE ON ladder.timers INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION ladder.pass()`)
	s.hold("LOCK ladder.gate")
	var r ran
	eventually(t, func() bool { // on a busy machine, time can run out before the commit
		r = s.do("cancel", "reminders", "--prefix", "a:", "--yes", "--timeout", "500ms")
		return !strings.Contains(r.err, "nothing has changed")
	})
	assert.Equal(t, exitUnreachable, r.code)
	assert.Contains(t, r.err, "(--timeout): the change may have taken effect, so check before you repeat it")
}

func TestAPromptChangesOnlyTheTimersThatItCounted(t *testing.T) {
	t.Parallel()
	for _, line := range []string{"cancel reminders --prefix trial:", "move reminders --prefix trial: --by 1h"} {
		s := newTimerFixture(t)
		arguments := strings.Fields(line)
		confirmAfter := func(meanwhile func()) ran {
			return answering(t, func() string { meanwhile(); return arguments[0] }, s.line(arguments...)...)
		}
		for _, key := range []string{"trial:1", "trial:2", "trial:3"} {
			s.schedule(s.pool, key, time.Hour, "wrong")
		}
		var before []timer.Entry
		r := confirmAfter(func() {
			s.exec(`DELETE FROM ladder.timers WHERE key = 'trial:1'`)
			s.schedule(s.pool, "trial:4", time.Hour, "good")
			before = s.listed()
		})
		assert.Equal(t, exitFailed, r.code, r.err)
		assert.Regexp(t, `(?s)3 timers.*since they were counted.*nothing has changed.*--yes`, r.err)
		require.Equal(t, before, s.listed())

		r = confirmAfter(func() { s.exec(`DELETE FROM ladder.timers WHERE key = 'trial:2'`) })
		assert.Equal(t, exitOK, r.code, r.err)
		assert.Contains(t, r.out, " 2 timers")
	}
}

func TestChangingAKeySaysThatOlderMessagesRemain(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	s.schedule(s.pool, "v:8@example.com", time.Hour, "")
	assert.Empty(t, s.do("cancel", "reminders", "v:8", "--yes").err)
	s.feed(strings.Repeat(`{"key": "v:9", "delay": "0s"}`+"\n", 3))
	for _, line := range []string{"move reminders v:9 --delay 1h", "cancel reminders v:9 --yes", "cancel reminders v:9 --yes"} {
		assert.Regexp(t, `Older messages with this key remain.*--prefix '?v:9@`, s.do(strings.Fields(line)...).err, line)
	}
	assert.Equal(t, "Cancelled 2 timers.\n", s.do("cancel", "reminders", "--prefix", "v:9@", "--yes").out)
}

func TestCancelOneOfSeveralUnsendableMessages(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	for range 3 {
		s.leaving("reminders", "v:9", never, 2)
	}
	s.exec(`UPDATE ladder.outbox SET message_id = overlay(message_id::text PLACING '8' FROM 15)::uuid`) // as without a delay
	id := s.listed()[0].MessageID
	const deleted = "The unsendable timer is deleted. An earlier attempt may have delivered its message.\n"
	assert.Equal(t, ran{0, deleted, ""}, s.do("cancel", "reminders", "v:9@"+id, "--yes"))
	assert.NotContains(t, s.do("list", "reminders").out, id)
	r := s.do("cancel", "reminders", "v:9", "--yes")
	assert.Equal(t, deleted, r.out)
	assert.Contains(t, r.err, "KEY@MESSAGE-ID")
	assert.Len(t, s.listed(), 1)
}
