package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"net/url"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// withListed returns a function that runs commands on a ladder in which the messages are parked,
// have failed in queue mailer, and wait in a level.
func withListed(t *testing.T, messages ...amqp.Publishing) func(...string) ran {
	t.Helper()
	flags, address := at(t)
	flags = append(flags, "--levels=1", "--unit=1h", "--queue-type=classic")
	do := func(arguments ...string) ran { return command(t, slices.Concat(flags, arguments)...) }
	require.Zero(t, do("declare").code)
	ch := channel(t, address)
	_, err := ch.QueueDeclare("mailer.failed", true, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, ch.Confirm(false))
	l, err := ladder.New(ladder.Config{Levels: 1, Unit: time.Hour})
	require.NoError(t, err)
	for _, queue := range []string{"mailer.failed", l.ParkingQueue(), l.Level(0)} {
		for _, m := range messages {
			confirm, err := ch.PublishWithDeferredConfirmWithContext(t.Context(), "", queue, false, false, m)
			require.NoError(t, err)
			require.True(t, confirm.Wait())
		}
	}
	return do
}

// A failedFixture has a ladder, the queue mailer and its failed queue.
type failedFixture struct {
	*testing.T
	flags []string
	ch    *amqp.Channel
}

// firstFailure is when message 0 of a failedFixture failed. The others follow a minute apart.
var firstFailure = time.Date(2026, 1, 14, 9, 0, 0, 0, time.Local)

func newFailedFixture(t *testing.T, count int, body func(i int) string) failedFixture {
	t.Helper()
	flags, address := at(t)
	s := failedFixture{t, append(flags, "--levels=1", "--queue-type=classic"), channel(t, address)}
	require.Zero(t, s.do("declare").code)
	for _, queue := range []string{"mailer", "mailer.failed"} {
		_, err := s.ch.QueueDeclare(queue, true, false, false, false, nil)
		require.NoError(t, err)
	}
	for i := range count {
		require.NoError(t, s.ch.PublishWithContext(t.Context(), "", "mailer.failed", false, false, amqp.Publishing{
			MessageId: fmt.Sprint("m", i), ContentType: "application/json", Body: []byte(body(i)), Headers: amqp.Table{
				"tenant": "acme", ladder.HeaderDestination: "mail", ladder.HeaderFailureQueue: "mailer", ladder.HeaderFailureReason: "provider down",
				ladder.HeaderFailureLast: firstFailure.Add(time.Duration(i) * time.Minute).UnixMilli(),
			},
		}))
	}
	s.await("mailer.failed", count)
	return s
}

func (s failedFixture) do(arguments ...string) ran {
	s.Helper()
	return command(s.T, slices.Concat(s.flags, arguments)...)
}

// await waits until a queue has count messages and no reader.
func (s failedFixture) await(queue string, count int) {
	s.Helper()
	eventually(s.T, func() bool {
		state, err := s.ch.QueueDeclarePassive(queue, true, false, false, false, nil)
		require.NoError(s, err)
		return state.Messages == count && state.Consumers == 0
	})
}

// A journalFixture is a ladder with a journal, into which a test can write any notes.
type journalFixture struct {
	*testing.T
	flags   []string
	address string
	do      func(line string) ran
}

func newJournalFixture(t *testing.T, more ...string) journalFixture {
	t.Helper()
	flags, address := at(t)
	flags = slices.Concat(flags, []string{"--levels=1", "--queue-type=classic"}, more)
	s := journalFixture{t, flags, address, succeeding(t, flags)}
	s.do("declare --journal")
	return s
}

// write adds a batch to the journal, whose writer has dropped some notes before it.
func (s journalFixture) write(dropped int, notes ...journal.Note) {
	s.Helper()
	s.writeAs("shop", dropped, notes...)
}

// writeAs is like write, for the given program.
func (s journalFixture) writeAs(program string, dropped int, notes ...journal.Note) {
	s.Helper()
	var body strings.Builder
	lines := json.NewEncoder(&body)
	require.NoError(s, lines.Encode(journal.Header{Version: journal.Version, Time: time.Now().UnixMilli(), Program: program, Dropped: dropped}))
	for _, n := range notes {
		require.NoError(s, lines.Encode(n))
	}
	l, err := ladder.New(ladder.Config{Levels: 1, Unit: 100 * time.Millisecond, QueueType: ladder.Classic})
	require.NoError(s, err)
	ch := channel(s.T, s.address)
	require.NoError(s, ch.Confirm(false))
	confirm, err := ch.PublishWithDeferredConfirmWithContext(s.Context(), l.JournalStream(), "", true, false, amqp.Publishing{Body: []byte(body.String())})
	require.NoError(s, err)
	require.True(s, confirm.Wait())
}

// try runs a command line, whatever its exit code.
func (s journalFixture) try(line string) ran {
	s.Helper()
	return command(s.T, slices.Concat(s.flags, strings.Fields(line))...)
}

// awaitOutput repeats a command line until it prints all texts.
func (s journalFixture) awaitOutput(line string, texts ...string) (r ran) {
	s.Helper()
	require.True(s, testwait.Poll(limit, func() bool {
		r = s.try(line)
		return !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(r.out, text) })
	}), "%v", &r)
	return r
}

// A findFixture is a ladder with a journal and the consumers' queues mailer and billing.
type findFixture struct {
	journalFixture
	ch *amqp.Channel
}

func newFindFixture(t *testing.T, flags ...string) findFixture {
	t.Helper()
	s := findFixture{journalFixture: newJournalFixture(t, flags...)}
	s.do("declare --consumer mailer=mail --consumer billing=bill")
	s.ch = channel(t, s.address)
	require.NoError(t, s.ch.Confirm(false))
	return s
}

// fail stores count messages in a failed queue. m.AppId can name the queue that they failed in.
func (s findFixture) fail(queue, reason string, count int, m amqp.Publishing) {
	s.Helper()
	source := cmp.Or(m.AppId, consumerQueueOf(queue))
	m.Headers = amqp.Table{ladder.HeaderFailureQueue: source, ladder.HeaderFailureReason: reason}
	var last *amqp.DeferredConfirmation
	for range count {
		var err error
		last, err = s.ch.PublishWithDeferredConfirm("", queue, false, false, m)
		require.NoError(s, err)
	}
	require.True(s, last.Wait())
}

// replaceFailedQueue gives mailer.failed other arguments.
func (s findFixture) replaceFailedQueue(arguments amqp.Table) {
	s.Helper()
	_, err := s.ch.QueueDelete("mailer.failed", false, false, false)
	require.NoError(s, err)
	_, err = s.ch.QueueDeclare("mailer.failed", true, false, false, false, arguments)
	require.NoError(s, err)
}

// find searches with the fixture's flags, which later ones override.
func (s findFixture) find(text string, flags ...string) ran {
	s.Helper()
	return command(s.T, slices.Concat(s.flags, flags, []string{"find", "--", text})...)
}

// awaitAnswer repeats a search until it has the exit code and prints the text. The broker's
// statistics lag, and a busy machine can make a queue late, which are both gaps.
func (s findFixture) awaitAnswer(text string, code int, printed string, flags ...string) (r ran) {
	s.Helper()
	require.True(s, testwait.Poll(limit, func() bool {
		r = s.find(text, flags...)
		return r.code == code && strings.Contains(r.out, printed)
	}), "%v", &r)
	return r
}

// withURL returns a fixture that connects to another address.
func (s findFixture) withURL(address string) findFixture {
	s.flags = slices.Clone(s.flags)
	s.flags[slices.Index(s.flags, s.address)] = address
	return s
}

// follow runs the commands that an answer has printed, as a shell would, and returns their output.
// It adds only the passwords, from the URLs among the fixture's flags and the given ones.
func (s findFixture) follow(answer ran, flags ...string) (out string) {
	s.Helper()
	var passwords []string
	for _, value := range slices.Concat(s.flags, flags) {
		if u, err := url.Parse(value); err == nil && u.User != nil {
			passwords = append(passwords, url.User(u.User.Username()).String()+"@"+u.Host, u.User.String()+"@"+u.Host)
		}
	}
	withPasswords := strings.NewReplacer(passwords...)
	for line := range strings.Lines(answer.out) {
		arguments, isCommand := strings.CutPrefix(strings.TrimSpace(line), "ladder ")
		if !isCommand {
			continue
		}
		words, err := exec.Command("sh", "-c", `printf '%s\0' `+withPasswords.Replace(arguments)).Output()
		require.NoError(s, err, line)
		r := command(s.T, append(strings.Split(strings.TrimSuffix(string(words), "\x00"), "\x00"), patient)...)
		require.Zero(s, r.code, "%s%s", line, r.err)
		out += r.out
	}
	return out
}

// onASlowLine fills mailer.failed with more messages than a search can read over its connection.
func (s findFixture) onASlowLine() (slow findFixture, count int) {
	s.Helper()
	count = 1000
	s.fail("mailer.failed", "timeout", count, amqp.Publishing{Body: bytes.Repeat([]byte("x"), 1000)})
	proxy, through := brokertest.Proxied(s.T, s.address)
	proxy.Slow(brokertest.Downstream, 100_000)
	return s.withURL(through), count
}
