package main

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

// withMailer runs a consumer of the destination "mail" on a ladder that delays by an hour.
func withMailer(t *testing.T, hasJournal bool, result error) (s journalFixture, log *fixture.LockedBuffer, stop func() error) {
	t.Helper()
	flags, address := at(t)
	flags = append(flags, "--levels=1", "--unit=1h")
	l, err := ladder.New(ladder.Config{Levels: 1, Unit: time.Hour, Journal: hasJournal})
	require.NoError(t, err)
	rabbit, log := fixture.Patient(address), new(fixture.LockedBuffer)
	rabbit.Logger = slog.New(slog.NewTextHandler(log, nil))
	stop = fixture.Start(t, l, ladder.ConsumerConfig{Connection: rabbit, Queue: "mailer", Destinations: []string{"mail"}},
		func(context.Context, *ladder.Delivery) error { return result })
	return journalFixture{t, flags, address, succeeding(t, flags)}, log, stop
}

func TestFailingHandlersAreNotWell(t *testing.T) {
	t.Parallel()
	for want, hasJournal := range map[string]bool{"Failing handlers can't be seen": false, "Some messages wait for a retry": true} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			s, log, _ := withMailer(t, hasJournal, assert.AnError)
			s.awaitOutput("status mailer", "All is well with mailer.")
			s.do("publish mail 0s --body x")
			for _, line := range []string{"status", "status mailer", "inspect"} {
				if hasJournal && line == "inspect" {
					want = "status` shows whether the waiting messages are retries"
				}
				r := s.awaitOutput(line, want)
				assert.Zero(t, r.code)
				assert.NotContains(t, r.out, "All is well")
				assert.Equal(t, !hasJournal, strings.Contains(r.out, "Journal: true"))
			}
			assert.Equal(t, !hasJournal, strings.Contains(s.do("status -o json").out, "Failing handlers"))
			eventually(t, func() bool { return strings.Contains(log.String(), "handler failed") })
			assert.Empty(t, s.do("verify").out)
		})
	}
}

func TestUnboundQueueIsShown(t *testing.T) {
	t.Parallel()
	s, _, stop := withMailer(t, false, ladder.Permanent(assert.AnError))
	s.do("publish mail 0s --body x")
	fixture.WaitForCount(t, s.address, "mailer.failed", 1)
	require.NoError(t, stop())
	s.do("unbind mailer mail ladder-retry.mailer")
	s.awaitOutput("inspect", "but an unbound queue has messages")

	require.NoError(t, channel(t, s.address).Publish("", "mailer", false, false, amqp.Publishing{}))
	s.awaitOutput("status", "mailer is not bound to the ladder, but has 1 message, and 1 in its failed queue.", "mailer stands still", "? Failing handlers", " 1 failed,")
	assert.Regexp(t, `(?m)^mailer\S* .*\b1\b`, s.do("failed list").out)
	assert.Empty(t, s.do("verify").out, "a deployment may retire a queue")
	s.do("pause mailer")
	assert.Equal(t, 1, strings.Count(s.try("status -o json").out, `"unbound": true`))
}

func TestStoppedMessagesAreNotWell(t *testing.T) {
	t.Parallel()
	s, _, _ := withMailer(t, false, nil)
	s.do("publish mail 1h --body x")
	s.do("delayed stop --destination mail --note bug --yes")
	for _, line := range []string{"status", "inspect"} {
		assert.Zero(t, s.awaitOutput(line, "No problems were found.", "1 stopped message").code)
	}
}

func TestTTLPolicyIsLoggedAndShown(t *testing.T) {
	t.Parallel()
	s, log, _ := withMailer(t, false, nil)
	policy := `{"policies": [{"vhost": "` + fixture.VHostOf(t, s.address) + `", "name": "ttl", "pattern": "level-00",
		"apply-to": "queues", "priority": 0, "definition": {"message-ttl": 100}}]}`
	require.NoError(t, brokertest.For(t).Broker.ImportDefinitions(t.Context(), []byte(policy)))
	s.awaitOutput("status -o json", `"policy-ttl"`)
	eventually(t, func() bool {
		s.do("publish mail 1h --body x")
		return strings.Contains(log.String(), `level=ERROR msg="ladder: message is early`)
	})
}

func TestRemedyOfABacklogAllowsForFailingHandlers(t *testing.T) {
	t.Parallel()
	q := overview.Queue{Queue: "mailer", Ready: new(int64(90)), Consumers: new(int64(1))}
	assert.Contains(t, describeTrouble(q, true, time.Now()).Remedy, "add consumers")
	assert.Contains(t, describeTrouble(q, false, time.Now()).Remedy, "may be failing")
	q.Retrying = 1
	assert.Contains(t, describeTrouble(q, true, time.Now()).Remedy, "may be failing")
}

func TestEmptyBrokerShowsOnlyInTheLog(t *testing.T) {
	t.Parallel()
	s, log, _ := withMailer(t, false, nil)
	s.do("publish mail 1h --body x")
	assert.NotContains(t, log.String(), "ERROR")
	ch := channel(t, s.address)
	require.NoError(t, ch.ExchangeDelete("ladder.1x1h.delivery", false, false))
	for _, queue := range []string{"ladder.1x1h.level-00", "mailer"} {
		_, err := ch.QueueDelete(queue, false, false, false)
		require.NoError(t, err)
	}
	// The lines come in either order, because a queue can seem to exist while it is being deleted.
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		assert.Contains(t, log.String(), "queue is gone with its messages")
		assert.Contains(t, log.String(), "queues of the ladder are gone")
	}, limit, 50*time.Millisecond)
	s.awaitOutput("status", "All is well.", "Total: 0 delayed")
}

func TestStatusNamesAnUnreachableAPI(t *testing.T) {
	t.Parallel()
	api := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	t.Cleanup(api.Close)
	r := newJournalFixture(t).try("status --management-url " + api.URL)
	assert.Equal(t, exitNegative, r.code)
	assert.Contains(t, r.out, "! management API: Most checks were skipped")
}

func TestStatusShowsHangingHandlers(t *testing.T) {
	t.Parallel()
	s := statusOf(t, 0, "")
	s.Queues = []ops.ConsumerQueue{{Queue: "mailer", Ready: new(int64), Unacknowledged: new(int64(3)), Consumers: new(int64(1))}}
	s.stats["mailer"] = ops.Backlog{From: s.Taken.Add(-5 * time.Minute), Step: time.Minute, Lengths: []int64{3, 3, 3, 3, 3, 3}}
	var out strings.Builder
	require.NoError(t, newStatus(s.ladder, s.inspection, s.groups, "").print(&out, true))
	assert.Regexp(t, `(?s)! mailer stands still.*\nmailer +stalled`, out.String())
}
