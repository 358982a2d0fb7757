package main

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// awaitOnTerminal repeats a command line on a terminal until its words match the pattern.
func (s findFixture) awaitOnTerminal(line, pattern string) {
	s.Helper()
	var words string
	require.True(s, testwait.Poll(limit, func() bool {
		r := onTerminal(s.T, slices.Concat(s.flags, strings.Fields(line))...)
		words = strings.Join(strings.Fields(r.out), " ")
		return r.code == exitOK && regexp.MustCompile(pattern).MatchString(words)
	}), "%s: %v", line, &words)
}

func TestAListHasItsSummaryFromAfar(t *testing.T) {
	t.Parallel()
	s := newFindFixture(t)
	s.fail("mailer.failed", "no such mailbox", 25, amqp.Publishing{})
	for range 2 {
		s.do("publish mial 0s --body x")
	}
	distance := brokertest.NewDistance(50 * time.Millisecond)
	defer distance.Close()
	farURL, err := distance.URL(t.Context(), s.address)
	require.NoError(t, err)
	farAPI, err := distance.URL(t.Context(), brokertest.For(t).Broker.ManagementURL())
	require.NoError(t, err)
	far := s.withURL(farURL)
	far.flags = append(far.flags, "--management-url", farAPI, "--timeout=30s")

	far.awaitOnTerminal("failed list mailer", `all messages by reason .* no such mailbox 25 `)
	far.awaitOnTerminal("parking list", `all messages by destination .* mial 2 .* Did you mean mail\?`)
	far.awaitOnTerminal("parking list --most 1", `all messages by destination .* mial 2 `)
}

func TestASummaryIsOfTheListedQueue(t *testing.T) {
	t.Parallel()
	s := newFindFixture(t)
	_, err := s.ch.QueueDeclare("dead", true, false, false, false, nil)
	require.NoError(t, err)
	s.fail("dead", "gone", 25, amqp.Publishing{AppId: "mailer"})
	s.awaitOnTerminal("failed list dead", `all messages by reason .* gone 25 `)
}

func TestAListSaysWhyItHasNoSummary(t *testing.T) {
	t.Parallel()
	s := newFindFixture(t)
	slow, count := s.onASlowLine()
	slow.awaitOnTerminal("failed list mailer --timeout=18s", `is left out: they could not be read within 3s\. Raise --timeout`)
	fixture.WaitForCount(t, s.address, "mailer.failed", count)
	s.awaitOnTerminal("failed list mailer "+noAPI, `is left out: reading them needs --management-url`)

	s.fail("billing.failed", "expired", 3, amqp.Publishing{})
	s.awaitOnTerminal("failed list billing "+noAPI, `all messages by reason .* expired 3 `)
	s.fail("billing.failed", "expired", 10_000, amqp.Publishing{})
	s.awaitOnTerminal("failed list billing", `is left out: the queue is too large`)
}
