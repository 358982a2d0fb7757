package ladderui_test

import (
	"bufio"
	"context"
	"fmt"
	"html"
	"io"
	"net/http"
	"net/url"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ladderui"
	"github.com/rabbitladder/ladder/ops"
	"github.com/rabbitladder/ladder/timer"
)

func TestAReaderFindsACustomersMessages(t *testing.T) {
	t.Parallel()
	const address = "ada+shop@example.com"
	s, db := newSite(t, nil), newTimerSite(t)
	s.serve(s.operator, func(c *ladderui.Config) {
		c.ReadOnly = true
		c.Timers, c.Database = db.timers, db.pool
	})
	s.fail("no such mailbox", "welcome, "+address, "welcome, somebody")
	s.publish("nowhere", "invoice for "+address)
	s.until(func(r *ops.Report) bool { return *r.Parking.Ready == 1 })
	for key, body := range map[string]string{"trial:42": "reminder for " + address, "trial:420": "reminder for somebody"} {
		_, err := db.timers.Schedule(testwait.Context(t), db.pool, timer.Timer{Destination: "reminders", Key: key, Delay: time.Hour, Body: []byte(body)})
		require.NoError(t, err)
	}

	for link, body := range map[string]string{
		`//a[.="1 failed in mailer: no such mailbox"]`: "welcome, ",
		`//a[.="1 parked for destination nowhere"]`:    "invoice for ",
		`(//a[.="Open the message"])[1]`:               "welcome, ",
		`//p[@class="keylinks"]/a`:                     "reminder for ",
	} {
		page := s.open("explain", false)
		page.find(address)
		page.sees(`1 timer for reminders: "trial:42"`, "The ladder has no journal")
		page.click(link)
		page.sees(body + address)
		page.until("somebody", false)
	}
}

func TestFindLinksToTheJournal(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.withJournal()
	s.note(1, func(int) journal.Note {
		failedAt := time.Now().Add(-48 * time.Hour)
		return journal.Note{
			Kind: journal.Retried, Time: failedAt.UnixMilli(), Next: time.Now().Add(time.Hour).UnixMilli(),
			Queue: "hooks", ID: "hook-1", Attempt: 1, Reason: "teapot",
		}
	})
	for _, link := range []string{"1 waiting for a retry in hooks", "1 note in the history"} {
		page := s.open("explain", true)
		page.find("teapot")
		page.sees("Other ladders were not searched: ladder.3x")
		page.click(`//a[starts-with(., "` + link + `")]`)
		page.sees("hook-1")
	}
}

func TestFindOffersToSearchAGapAlone(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.store(queue, 1, func(_ int, m *amqp.Publishing) {
		m.ContentEncoding = "gzip"
		m.Body = []byte("\x1f\x8b broken")
	})
	page := s.open("find?text=never-sent", true)
	page.sees("Nothing was found, but ", "1 message with a body that could not be searched", "failed list mailer.failed --search never-sent")
	page.click(`//a[.="Search it alone"]`)
	page.sees("1 message could not be searched")
}

func TestThePageNamesAQueueThatItLeavesOut(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.fail("no such mailbox", "welcome")
	policy := brokertest.Policy{Pattern: "failed$", ApplyTo: "queues", Definition: map[string]any{"delivery-limit": 3}}
	require.NoError(t, brokertest.For(t).Broker.SetPolicy(t.Context(), fixture.VHostOf(t, s.url), "limit", policy))
	s.serve(s.operator, nil)
	s.open("failed", true).sees("The messages of mailer.failed are not shown", "failed list mailer.failed")
	s.open("find?text=welcome", true).sees("Nothing was found, but ", "mailer.failed has a delivery limit of 3", "rabbitmqctl set_policy")
}

func TestFindKeepsTextAsText(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	s.schedule("reminders", hostile)
	contains(t, s.get("find?text="+url.QueryEscape(hostile)), `1 timer for reminders: "<script>x`, "failed, parked and stopped messages: ")
	contains(t, s.get("find?text=+"), "must not be empty")
	contains(t, s.get("find?text="+strings.Repeat("a", 1001)), "has 1,001 bytes: must have at most 1,000")

	status, page := s.ask(http.MethodGet, "find", nil)
	assert.Equal(t, http.StatusOK, status)
	assert.NotContains(t, page, "Nothing was found")
}

func TestAKeyOfASearchShowsNoOtherKeys(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	for i := range 150 { // more than a page, and due before the one that is wanted
		s.schedule("reminders", fmt.Sprint("trial:1", i))
	}
	s.schedule("reminders", "trial:1")
	s.claimed("reminders", "trial:1", 3, "infinity")
	page := s.get("timers?destination=reminders&only=trial:1")
	contains(t, page, "2 timers", `Only the key "trial:1"`)
	assert.NotContains(t, page, "trial:10")

	for _, key := range []string{"digest:1", "digest:10"} {
		_, err := s.timers.Repeat(testwait.Context(t), s.pool, timer.Recurring{Destination: "reports", Key: key, Cron: "0 3 * * *"})
		require.NoError(t, err)
	}
	page = s.get("schedules?destination=reports&only=digest:1")
	contains(t, page, "0 3 * * *")
	assert.NotContains(t, page, "digest:10")
}

// findAs returns the text of the answer that a user gets. It includes the addresses of the links.
func (s *timerSite) findAs(authorize func(*http.Request) bool, query string) string {
	s.Helper()
	s.serve(s.operator, func(c *ladderui.Config) {
		c.Timers, c.Database = s.timers, s.pool
		c.Authorize = func(r *http.Request) bool { return path.Base(r.URL.Path) == "find" || authorize(r) }
	})
	_, answer, _ := strings.Cut(s.site.get("find?"+query), "<button>Find</button>")
	require.Contains(s, answer, "are never searched")
	return html.UnescapeString(answer)
}

// only returns an Authorize function that demands a parameter.
func only(parameter, value string) func(*http.Request) bool {
	return func(r *http.Request) bool { return r.FormValue(parameter) == value }
}

// except returns an Authorize function that refuses the addresses with a text.
func except(text string) func(*http.Request) bool {
	return func(r *http.Request) bool { return !strings.Contains(r.RequestURI, text) }
}

func TestFindSearchesOnlyAllowedQueues(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	s.site = newSite(t, nil)
	s.fail("no such mailbox", "account 17")
	s.publish("nowhere", "account 17")
	s.until(func(r *ops.Report) bool { return *r.Parking.Ready == 1 })
	const failed, parked = "1 failed in mailer", "1 parked for destination nowhere"
	const refusal = `: not searched, because Authorize does not allow you the page "messages"`
	parking := s.operator.Ladder().ParkingQueue()

	answer := s.findAs(allowPages("failed", "parked"), "text=account+17")
	contains(t, answer, "Nothing was found, but", "mailer.failed", parking+refusal)
	assert.Equal(t, s.findAs(allowPages("failed", "parked"), "text=account+18"), answer)

	answer = s.findAs(only("queue", ladder.FailedQueue(queue)), "text=account+17&queue=mailer.failed")
	contains(t, answer, failed, parking+refusal)
	assert.NotContains(t, answer, parked)

	answer = s.findAs(except("/admin/ladder/messages?queue=mailer.failed&search=account+17"), "text=account+17")
	contains(t, answer, parked, "mailer.failed"+refusal)
	assert.NotContains(t, answer, failed)

	answer = s.findAs(func(*http.Request) bool { panic("a bug") }, "text=account+17")
	contains(t, answer, "Nothing was found, but", "panicked")
}

func TestFindSearchesOnlyAllowedNotes(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	s.site = newSite(t, nil)
	s.withJournal()
	s.note(2, func(i int) journal.Note {
		queue := []string{"hooks", "payroll"}[i]
		return journal.Note{
			Kind: journal.Retried, Time: time.Now().UnixMilli(), Next: time.Now().Add(time.Hour).UnixMilli(),
			Queue: queue, ID: queue + "-1", Attempt: 1, Reason: "teapot",
		}
	})
	s.note(2, func(i int) journal.Note {
		queue := []string{"hooks", "payroll"}[i]
		later := time.Now().Add(time.Hour).UnixMilli() // so that the hold outlasts the test
		return journal.Note{Kind: journal.KeyHolding, Time: later, Since: later, Ref: queue, Queue: queue, Key: "teapot", Count: i}
	})

	answer := s.findAs(allowPages("history"), "text=teapot")
	contains(t, answer, "2 notes in the history", "held keys: not searched", `the page "retrying"`)
	assert.NotRegexp(t, `waiting for a retry|"teapot" in`, answer)

	answer = s.findAs(allowPages("retrying"), "text=teapot")
	contains(t, answer, "a retry in hooks", "a retry in payroll", "2 held keys", `the page "history"`)
	assert.NotContains(t, answer, "in the history")

	authorize := only("queue", "hooks")
	answer = s.findAs(authorize, "text=teapot&queue=hooks")
	contains(t, answer, "a retry in hooks", "1 held key", "1 note in the history", "history?period=week&queue=hooks", `the page "history"`)
	assert.NotContains(t, answer, "payroll")
	assert.Equal(t, s.findAs(authorize, "text=payroll-2"), s.findAs(authorize, "text=payroll-1"))

	// This user can open the lists without a queue, which show payroll too.
	s.serve(s.operator, func(c *ladderui.Config) { c.Authorize = except("queue=payroll") })
	contains(t, s.site.get("retrying"), "payroll-1")
	contains(t, s.site.get("history"), "payroll-1")
	contains(t, s.findAs(except("queue=payroll"), "text=teapot"), "a retry in payroll", "2 held keys", "2 notes in the history")
}

func TestFindSearchesOnlyAllowedTimers(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	s.schedule("reminders", "ada:trial")
	s.schedule("dunning", "ada:debt")
	s.claimed("dunning", "ada:claimed", 3, "infinity")
	_, err := s.timers.Repeat(testwait.Context(t), s.pool, timer.Recurring{Destination: "dunning", Key: "ada:rate", Cron: "0 3 * * *"})
	require.NoError(t, err)

	answer := s.findAs(allowPages("timers"), "text=ada")
	contains(t, answer, "ada:trial", "ada:debt", "ada:claimed", `the page "schedules"`)
	assert.NotContains(t, answer, "ada:rate")

	answer = s.findAs(allowPages("schedules"), "text=ada")
	contains(t, answer, "ada:rate", `the page "timers"`)
	assert.NotRegexp(t, "ada:(trial|debt|claimed)|No match", answer)

	authorize := only("destination", "reminders")
	answer = s.findAs(authorize, "text=ada&destination=reminders")
	contains(t, answer, "ada:trial", `the page "timers"`)
	assert.NotContains(t, answer, "dunning")
	assert.Equal(t, s.findAs(authorize, "text=bob:debt"), s.findAs(authorize, "text=ada:debt"))

	// This user can open the lists without a destination, which show dunning too.
	contains(t, s.findAs(except("destination=dunning"), "text=ada"), "ada:debt", "ada:claimed", "ada:rate")
	contains(t, s.site.get("timers?search=ada"), "ada:debt", "ada:claimed")
	contains(t, s.site.get("schedules?search=ada"), "ada:rate")

	contains(t, s.findAs(only("token", "x"), "text=ada&token=x"), "ada:debt", "ada:rate")
	assert.NotContains(t, s.findAs(only("only", "mine"), "text=ada&only=mine"), "ada:")
}

func TestFindConfirmsNoHiddenTextOfASchedule(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	for _, to := range []string{"reports", "dunning"} {
		_, err := s.timers.Repeat(testwait.Context(t), s.pool, timer.Recurring{
			Destination: to,
			Key:         "weekly-" + to,
			Cron:        "@weekly",
			Headers:     map[string]string{"token": "ada-token"},
			Body:        []byte("ada@example.com"),
		})
		require.NoError(t, err)
	}
	const gap = `schedules: bodies and headers were not searched, because Authorize does not allow you the page "timers"`
	schedules := allowPages("schedules")
	alsoSomeTimers := func(r *http.Request) bool { return schedules(r) || only("destination", "reports")(r) }
	contains(t, s.findAs(schedules, "text=weekly"), "weekly-reports", "weekly-dunning")

	noMatch := s.findAs(schedules, "text=bob")
	contains(t, noMatch, "Nothing was found, but", gap)
	assert.NotContains(t, noMatch, "No match")
	for _, query := range []string{"text=ada@example.com", "text=ada-token"} {
		assert.Equal(t, noMatch, s.findAs(schedules, query))

		answer := s.findAs(alsoSomeTimers, query)
		contains(t, answer, "weekly-reports", gap+" for some destinations")
		assert.NotContains(t, answer, "dunning")

		answer = s.findAs(allowPages("schedules", "timers"), query)
		contains(t, answer, "weekly-reports", "weekly-dunning")
		assert.NotContains(t, answer, gap)
	}
}

func TestFindAsksAboutNoNameOfAnAllowedList(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	s.site = newSite(t, nil)
	s.withJournal()
	require.NoError(t, s.operator.Declare(testwait.Context(t), ops.ConsumerObjects{Queue: "billing"}))
	s.store("billing", 1, func(_ int, m *amqp.Publishing) { m.Body = []byte("ada") })
	s.await("find?text=ada", "1 failed in billing")
	s.note(20, func(i int) journal.Note {
		return journal.Note{Kind: journal.Failed, Time: time.Now().UnixMilli(), Queue: fmt.Sprint("queue-", i), Reason: "ada is unknown"}
	})
	for i := range 20 {
		s.schedule(fmt.Sprint("destination-", i), fmt.Sprint("ada:", i))
	}

	var asked []string
	var calling sync.Mutex
	answer := s.findAs(func(r *http.Request) bool {
		if assert.True(t, calling.TryLock(), "the calls of one search must not overlap") {
			defer calling.Unlock()
			asked = append(asked, path.Base(r.URL.Path)+" "+r.FormValue("queue")+r.FormValue("destination"))
			time.Sleep(20 * time.Millisecond) // lets another call begin, if it can
		}
		return true
	}, "text=ada")
	contains(t, answer, "ada:19", "20 notes in the history", "1 failed in billing")
	parking := s.operator.Ladder().ParkingQueue()
	want := []string{
		"messages billing.failed", "message billing.failed", "messages " + parking, "message " + parking,
		"retrying ", "retrying ", "history ", "timers ", "schedules ",
	}
	assert.ElementsMatch(t, want, asked)
}

func TestTheTimeForTheQueuesBeginsAfterAuthorize(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.fail("no such mailbox", "ada")
	var lastCall time.Time
	search := overview.Search{
		Operator:    s.operator,
		Text:        "ada",
		Timeout:     stepLimit,
		ReadJournal: func(context.Context) (*ops.Journal, error) { return nil, ops.ErrNoJournal },
		Permit: func(overview.Place) error {
			lastCall = time.Now()
			return nil
		},
		LockQueue: func(ctx context.Context, _ string) (unlock func(), err error) {
			end, _ := ctx.Deadline()
			assert.GreaterOrEqual(t, end.Sub(lastCall), stepLimit)
			return func() {}, nil
		},
	}
	answer, err := search.Run(t.Context())
	require.NoError(t, err)
	assert.True(t, answer.Found)
}

func TestASlowAuthorizeKeepsNobodyElseFromTheDatabase(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	s.schedule("reminders", "ada:trial")
	stalled, resume := context.WithCancel(t.Context())
	defer resume()
	var isStalled atomic.Bool
	s.serve(s.operator, func(c *ladderui.Config) {
		c.Timers, c.Database = s.timers, s.pool
		c.Authorize = func(r *http.Request) bool {
			if r.FormValue("user") != "slow" || path.Base(r.URL.Path) == "find" {
				return true
			}
			if r.FormValue("destination") == "" {
				return false
			}
			isStalled.Store(true)
			<-stalled.Done()
			return true
		}
	})
	slow, err := http.Get(s.server.URL + "/admin/ladder/find?text=ada&user=slow")
	require.NoError(t, err)
	defer func() { _ = slow.Body.Close() }()
	require.True(t, testwait.Poll(testwait.Limit, isStalled.Load))
	contains(t, s.get("find?text=ada"), "1 timer for reminders")

	resume()
	answer, err := io.ReadAll(slow.Body)
	require.NoError(t, err)
	assert.Contains(t, string(answer), "1 timer for reminders")
}

func TestRefusedTimersDoNotCountTowardsTheLimitOfASearch(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	many := make([]timer.Timer, 1002)
	for i := range many {
		many[i] = timer.Timer{Destination: "dunning", Key: fmt.Sprint("ada:", i), Delay: time.Hour}
	}
	_, err := s.timers.ScheduleMany(testwait.Context(t), s.pool, many)
	require.NoError(t, err)
	s.schedule("reminders", "ada:trial")

	answer := s.findAs(only("destination", "reminders"), "text=ada")
	contains(t, answer, "ada:trial", `the page "timers" for some destinations`)
	assert.NotContains(t, answer, "the search stopped")
	contains(t, s.findAs(only("destination", "dunning"), "text=ada"), "the search stopped after 1,000 matches")
}

// A stalledPool stalls the transactions in which a search reads the tables.
type stalledPool struct {
	*pgxpool.Pool
	begun  atomic.Int64
	resume <-chan struct{}
}

func (p *stalledPool) Begin(ctx context.Context) (pgx.Tx, error) {
	p.begun.Add(1)
	<-p.resume
	return p.Pool.Begin(ctx)
}

func TestFindsTakeTurnsAtTheDatabase(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	s.schedule("reminders", "ada:trial")
	stalled, resume := context.WithCancel(t.Context())
	defer resume()
	db := &stalledPool{Pool: s.pool, resume: stalled.Done()}
	s.restart(db)

	var answers []*bufio.Reader
	for range 4 {
		response, err := http.Get(s.server.URL + "/admin/ladder/find?text=ada")
		require.NoError(t, err)
		t.Cleanup(func() { _ = response.Body.Close() })
		answers = append(answers, bufio.NewReader(response.Body))
	}
	for _, answer := range answers { // a search shows its progress after it has run for a second
		for text := ""; !strings.Contains(text, "Searched "); {
			var err error
			text, err = answer.ReadString('<')
			require.NoError(t, err)
		}
	}
	require.True(t, testwait.Poll(testwait.Limit, func() bool { return db.begun.Load() > 0 }))
	contains(t, s.get("timers?search=ada"), "ada:trial")
	assert.Equal(t, int64(1), db.begun.Load())

	resume()
	for _, answer := range answers {
		rest, err := io.ReadAll(answer)
		require.NoError(t, err)
		assert.Contains(t, string(rest), "1 timer for reminders")
	}
}
