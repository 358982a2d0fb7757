package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"regexp"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

func TestRun(t *testing.T) {
	t.Parallel()
	url := brokertest.VHost(t)
	var out bytes.Buffer
	const punctual = `(?m)^ *\d\d +4.200 s +4.[2-9]\d\d s +\d+\.\d ms +0.0 ms +3$`
	for attempt := 1; ; attempt++ {
		out.Reset()
		err := run(t.Context(), &out, url, brokertest.For(t).Broker.ManagementURL())
		assert.NotContains(t, fmt.Sprint(err), "came early", brokertest.LostOrEarly)
		require.NoError(t, err)
		t.Log(out.String())
		if attempt == 5 || regexp.MustCompile(punctual).Match(out.Bytes()) {
			break
		}
		// A busy machine can make this message late in some runs.
	}

	for _, want := range []string{
		punctual,
		`(?m)^ *\d\d  4.2s +42  3.2 \+ 0.8 \+ 0.2 +level-05$`,
		`(?m)^ *\d\d  at \+6s +60  3.2 \+ 1.6 \+ 0.8 \+ 0.4 +level-05$`,
		`(?m)^ *\d\d  12.7s +127  6.4 \+ 3.2 \+ 1.6 \+ 0.8 \+ 0.4 \+ 0.2 \+ 0.1 +level-06$`,
		`(?m)^ *\d\d  -1m0s +0  none +delivery$`,
		`(?m)^published +36, all confirmed$`,
		`(?m)^arrived +36$`,
		`(?m)^early +0$`,
		`(?m)^missing +0$`,
		`(?m)^duplicates +0$`,
		`(?m)^parked +0$`,
		`(?m)^lateness +p50 \d+\.\d ms, p99 \d+\.\d ms, max \d+\.\d ms$`,
		// The ladder's, the inbox and its failed queue, the seven exchanges of each virtual host,
		// the inbox's binding for retries, and one of each queue to the default exchange. The
		// inbox's route is a queue, three exchanges and five more bindings.
		`(?m)^objects before +12 queues, 20 exchanges, 64 bindings$`,
		`(?m)^objects after +12 queues, 20 exchanges, 64 bindings: unchanged$`,
		`(?m)^  counted +in the virtual host, by the management API$`,
	} {
		assert.Regexp(t, want, out.String())
	}
	rows := regexp.MustCompile(`(?m)^ *\d\d +(\d+\.\d{3}) s +(\d+\.\d{3}) s +(\d+\.\d) ms +(\d+\.\d) ms +\d$`).FindAllStringSubmatch(out.String(), -1)
	assert.Len(t, rows, 36)
	for _, row := range rows {
		var asked, got, late, rounding float64
		_, err := fmt.Sscan(strings.Join(row[1:], " "), &asked, &got, &late, &rounding)
		require.NoError(t, err)
		assert.GreaterOrEqual(t, got, asked+late/1000-0.002, row[0]) // the due time is in whole milliseconds
		assert.Less(t, rounding, 100.0, row[0])
	}
	assert.NotContains(t, out.String(), "\x1b", "colour is for terminals")
	requireNothingLeft(t, url)
}

func TestRowOfAnArrival(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	sent := time.Now()
	newTable(&out, mustLadder(t)).arrived(&message{
		id: "07", delay: 4200 * time.Millisecond, sent: sent, arrivals: 1,
		at: sent.Add(4215 * time.Millisecond), units: 42, lateness: 15 * time.Millisecond,
	})
	assert.Regexp(t, `^ 07 +4.200 s +4.215 s +15.0 ms +0.0 ms +3\n$`, out.String())
}

func TestSummaryWithoutManagement(t *testing.T) {
	t.Parallel()
	l := mustLadder(t)
	var out bytes.Buffer
	declared := countObjects(t.Context(), l, "", "")
	require.NoError(t, newTable(&out, l).summary([]*message{{id: "01", arrivals: 1}}, 0, declared, declared))
	assert.Regexp(t, `(?m)^objects +9 queues, 10 exchanges, 45 bindings$`, out.String())
	assert.Regexp(t, `(?m)^  counted +not counted: taken from Topology\(\); set LADDER_MANAGEMENT_URL`, out.String())
}

// TestInterrupted interrupts a run, and compares it with one that began at the same time and is not
// interrupted.
func TestInterrupted(t *testing.T) {
	t.Parallel()
	url, another := brokertest.VHost(t), brokertest.VHost(t)
	whole := make(chan time.Duration, 1)
	go func() {
		start := time.Now()
		assert.NoError(t, run(t.Context(), io.Discard, another, ""))
		whole <- time.Since(start)
	}()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()
	start := time.Now()
	require.ErrorIs(t, run(ctx, io.Discard, url, ""), context.DeadlineExceeded)
	interrupted := time.Since(start)
	assert.Less(t, interrupted, <-whole-3*time.Second)
	requireNothingLeft(t, url)
}

// requireNothingLeft checks that the program has removed all its objects.
func requireNothingLeft(t *testing.T, url string) {
	t.Helper()
	objects := countObjects(t.Context(), mustLadder(t), url, brokertest.For(t).Broker.ManagementURL())
	require.Zero(t, objects.queues)
	require.Equal(t, 7, objects.exchanges, "the ones that each virtual host has")
}

func TestNoBroker(t *testing.T) {
	t.Parallel()
	start := time.Now()
	err := run(t.Context(), io.Discard, "amqp://someone:secret@127.0.0.1:1/", "")
	require.ErrorContains(t, err, "cannot connect to a broker at 127.0.0.1:1:")
	require.ErrorContains(t, err, "LADDER_AMQP_URL")
	require.NotContains(t, err.Error(), "secret")
	require.Less(t, time.Since(start), 10*time.Second)

	err = run(t.Context(), io.Discard, "amqp://someone:sec%ret@127.0.0.1:1/", "")
	require.ErrorContains(t, err, "is not an AMQP URL")
	require.NotContains(t, err.Error(), "sec%ret")
}

func TestWrongPassword(t *testing.T) {
	t.Parallel()
	env := brokertest.For(t)
	err := run(t.Context(), io.Discard, env.Broker.UserURL("nobody", "secret", env.VHost), "")
	require.ErrorIs(t, err, amqp.ErrCredentials)
	require.NotContains(t, err.Error(), "secret")
}

func TestSummaryOfFaults(t *testing.T) {
	t.Parallel()
	l := mustLadder(t)
	var out bytes.Buffer
	messages := []*message{
		{id: "01", arrivals: 1, lateness: time.Millisecond},
		{id: "02", arrivals: 2, lateness: -time.Millisecond},
		{id: "03"},
	}
	err := newTable(&out, l).summary(messages, 1, objects{queues: 1, counted: true}, objects{queues: 2, counted: true})
	require.EqualError(t, err, "1 of 3 messages came early, 1 did not arrive")
	for _, want := range []string{
		`(?m)^arrived +2$`, `(?m)^early +1$`, `(?m)^missing +1$`, `(?m)^duplicates +1$`, `(?m)^parked +1$`, `: changed\n`,
	} {
		assert.Regexp(t, want, out.String())
	}
}

func mustLadder(t *testing.T) *ladder.Ladder {
	t.Helper()
	l, err := ladder.New(ladder.Config{Unit: 100 * time.Millisecond, Levels: 8})
	require.NoError(t, err)
	return l
}
