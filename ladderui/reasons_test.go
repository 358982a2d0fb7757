package ladderui_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// retryNote returns the note of a message that has failed, and waits for a retry.
func retryNote(queue, reason string, id int, at time.Time) journal.Note {
	return journal.Note{
		Kind: journal.Retried, Time: at.UnixMilli(), Next: time.Now().Add(20 * time.Minute).UnixMilli(),
		Queue: queue, ID: fmt.Sprint("id-", id), Attempt: 1, Reason: reason,
	}
}

// content returns a page without its navigation.
func (s *site) content(path string) string {
	s.Helper()
	_, page := s.ask(http.MethodGet, path, nil)
	_, content, _ := strings.Cut(page, "<main")
	return content
}

func TestValuesThatTheReasonShowsAreLeftOut(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.withJournal()
	require.NoError(t, s.operator.Declare(testwait.Context(t), ops.ConsumerObjects{Queue: "hooks"}))
	reason := func(i int) string { return fmt.Sprintf("customer c%d: not an int64", i%2) }
	s.store("hooks", 6, func(i int, m *amqp.Publishing) { m.Headers[ladder.HeaderFailureReason] = reason(i) })
	s.note(6, func(i int) journal.Note { return retryNote("hooks", reason(i), i, time.Now()) })
	s.reasons("customer …: not an int64 c0 6 c1 6 hooks 6 6")
	group := found(s.content("failed"), `href="(messages\?group=[^"]+)"`)[0]
	for _, path := range []string{"retrying", "failed", group} {
		assert.Equal(t, []string{"c0", "c1"}, found(s.content(path), `search=\w+">(\w+)</a> <b>`), path)
	}
}

func TestMisspeltQueueIsNotShownAsHealthy(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.withJournal()
	require.NoError(t, s.operator.Declare(testwait.Context(t), ops.ConsumerObjects{Queue: "billing"}))
	s.note(1, func(int) journal.Note {
		return journal.Note{Kind: journal.Failed, Time: time.Now().Add(-3 * time.Hour).UnixMilli(), Queue: "deleted", ID: "a", Attempt: 1}
	})
	s.until(func(r *ops.Report) bool { return len(r.Queues) == 1 })
	check := func(queue, want string) {
		t.Helper()
		for _, path := range []string{"retrying?queue=", "history?queue=", "history?id=b&queue="} {
			page := s.content(path + queue)
			warnings := found(page, `(?s)<p class="alert warn">(.*?)</p>`)
			assert.Equal(t, want, plainly(strings.Join(warnings, "")), path+queue)
			isGreen := want == "" && strings.HasPrefix(path, "retrying")
			assert.Equal(t, isGreen, strings.Contains(page, "alert calm"), path+queue)
		}
	}
	for _, known := range []string{"", "billing", "billing.failed", "deleted", "deleted.failed"} {
		check(known, "")
	}
	check("biling", `No queue "biling" is known in this ladder. Did you mean billing ?`)
	check("deletde.failed", `No queue "deletde.failed" is known in this ladder. Did you mean deleted ?`)
	check("other", `No queue "other" is known in this ladder.`)
	assert.Equal(t, []string{"history?period=day&queue=billing&search=x"},
		found(s.content("history?period=day&queue=biling&search=x"), `Did you mean <a href="([^"]+)"`))

	api, err := url.Parse(brokertest.For(t).Broker.ManagementURL())
	require.NoError(t, err)
	failing := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasSuffix(r.URL.Path, s.operator.Ladder().JournalStream()) {
			http.Error(w, "only the journal can be looked up", http.StatusInternalServerError)
			return
		}
		httputil.NewSingleHostReverseProxy(api).ServeHTTP(w, r)
	}))
	t.Cleanup(failing.Close)
	for _, managementURL := range []string{"", failing.URL} {
		operator, err := ops.New(ops.Config{Ladder: s.operator.Ladder(), Connection: fixture.Patient(s.url), ManagementURL: managementURL})
		require.NoError(t, err)
		t.Cleanup(operator.Close)
		s.serve(operator, nil)
		check("deleted", "")
		check("billing", `The journal has no note about a queue "billing", and the page could not check whether that queue exists.`)
	}
}

func TestOneBugInSeveralQueuesHasOneRow(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.withJournal()
	recently := time.Now().Add(-time.Minute)
	var notes []journal.Note
	add := func(n int, queue, reason string) {
		for range n {
			notes = append(notes, retryNote(queue, reason, len(notes), recently))
		}
	}
	add(12, "billing", "customer c1 is gone")
	add(11, "hooks", "customer c2 is gone")
	add(30, "hooks", "timeout")
	earlier := retryNote("hooks", "timeout", -1, time.Now().Add(-5*time.Hour))
	earlier.Kind, earlier.Next = journal.Failed, 0
	notes = append(notes, earlier)
	for i := range 55 {
		add(1, "hooks", "no template "+strings.Repeat("x", i+1))
	}
	s.note(len(notes), func(i int) journal.Note { return notes[i] })

	s.reasons("customer … is gone billing 12 retrying hooks 11 retrying In billing: c1 12")
	visible, collapsed, _ := strings.Cut(s.content(""), "<summary>52 more reasons</summary>")
	rows := found(visible, `(?s)<tr data-key="g\w+">(.*?)</tr>`)
	require.Len(t, rows, 5)
	assert.Regexp(t, `^customer .* 2 queues 23 0 from 0 to \d+, at most 23 .* new$`, plainly(rows[0]))
	assert.Regexp(t, `^timeout hooks 30 .* UTC$`, plainly(rows[4]), "it has also failed before the last hour")
	assert.Equal(t, 45, strings.Count(collapsed, "<tr data-key="))
	assert.Contains(t, collapsed, "7 more reasons: see")
	assert.Regexp(t, `^timeout .* new$`, plainly(found(s.content("?period=day"), `(?s)<tr data-key="g\w+">(.*?)</tr>`)[0]))

	link := found(rows[0], `href="([^"]+)"`)[0]
	assert.Contains(t, plainly(s.content(link)), "23 messages the next one first")
}

func TestOneBugThatNamesTheCustomerHasOneRow(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.withJournal()
	require.NoError(t, s.operator.Declare(testwait.Context(t), ops.ConsumerObjects{Queue: "hooks"}))
	keys := []string{"acme", "acme", "acmecorp", "globex", "initech", "umbrella", "acme"}
	reason := func(i int) string {
		if i == len(keys)-1 {
			return "the account of " + keys[i] + " is closed"
		}
		return "render the webhook for " + keys[i] + ": no field ETA"
	}
	s.store("hooks", len(keys), func(i int, m *amqp.Publishing) {
		m.Headers[ladder.HeaderFailureReason] = reason(i)
		m.Headers[ladder.HeaderFailureKey] = keys[i]
	})
	s.note(len(keys), func(i int) journal.Note {
		n := retryNote("hooks", reason(i), i, time.Now())
		n.SetKey(keys[i])
		return n
	})

	const bug = "render the webhook for …: no field ETA "
	table := s.reasons(bug + `customer key "acme" 4 customer key "acmecorp" 2 customer key "globex" 2 and 2 more keys hooks 6 6`)
	assert.Contains(t, table, `the account of acme is closed customer key "acme" 2 hooks 1 1`)
	retries := found(s.content(""), `href="(retrying\?group=[^"]+)"`)[0]
	assert.Contains(t, plainly(s.content(retries)), "6 messages the next one first")

	failed := s.content("failed")
	assert.Contains(t, plainly(failed), bug+`customer key "acme" 2 customer key "acmecorp" 1`)
	ofOneKey := s.content(found(failed, `href="(messages\?for-key=[^"]+)"`)[0])
	assert.Contains(t, plainly(ofOneKey), "2 messages")
	assert.NotContains(t, ofOneKey, "acmecorp")

	page := s.open("failed", true)
	page.click(`//a[starts-with(@aria-label, "Replay: render")]`)
	page.click(`//button[.="Replay 6 messages"]`)
	page.sees("6 messages")
	assert.Contains(t, s.await("failed", "is closed"), "the account of acme")
	assert.Len(t, s.messageLinks("hooks.failed"), 1)
}

func TestRepairedReasonsDoNotHideALiveOutage(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.withJournal()
	require.NoError(t, s.operator.Declare(testwait.Context(t), ops.ConsumerObjects{Queue: "hooks"}))
	s.store("hooks", 50, func(int, *amqp.Publishing) {})
	var notes []journal.Note
	addFailed := func(reason string, age time.Duration) {
		n := retryNote("hooks", reason, len(notes), time.Now().Add(-age))
		n.Kind = journal.Failed
		n.Next = 0
		notes = append(notes, n)
	}
	for _, field := range []string{"name", "street", "town", "country", "phone"} {
		for range 20 { // these messages have been replayed
			addFailed("the template has no field "+field, time.Minute)
		}
	}
	const outage = "the bank does not answer"
	addFailed(outage, 5*time.Hour)
	for range 3 {
		notes = append(notes, retryNote("hooks", outage, len(notes), time.Now()))
	}
	s.note(len(notes), func(i int) journal.Note { return notes[i] })

	s.reasons("smtp: connection refused")
	s.await("", outage)
	rows := found(s.content(""), `(?s)<tr data-key="g\w+">(.*?)</tr>`)
	require.Len(t, rows, 7)
	assert.Contains(t, rows[0], outage)
	assert.Contains(t, rows[1], "smtp: connection refused")
	assert.NotContains(t, strings.Join(rows, ""), ">new<")
}
