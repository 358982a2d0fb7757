package timer_test

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

// The repair also removes a duplicate that a handler commits while the repair waits for its lock.
func TestGuideRepairsHandled(t *testing.T) {
	t.Parallel()
	repair := statementsOfManual(t, "reference/database.md", "Repair the table of FirstTime")
	s := newSite(t)
	s.run(`ALTER TABLE ladder.handled DROP CONSTRAINT handled_pkey;
		INSERT INTO ladder.handled VALUES ('mailer', 'a', '2020-01-02'), ('mailer', 'a', '2020-01-03'),
			('mailer', 'a', '2020-01-01'), ('mailer', 'b', now()), ('billing', 'a', now())`)

	handler := s.open(`INSERT INTO ladder.handled VALUES ('mailer', 'b')`)
	finish := s.blockedBy(handler, func() error {
		_, err := s.pool.Exec(testwait.Context(t), s.inSchema(repair))
		return err
	})
	finish()

	const records = `SELECT string_agg(queue || '/' || message_id, ' ' ORDER BY queue, message_id) FROM ladder.handled`
	require.Equal(t, "billing/a mailer/a mailer/b", s.ask(s.pool, records))
	require.Equal(t, 1, s.count(`handled WHERE seen = '2020-01-03'`), "the newest record stays")
	require.NoError(t, pgx.BeginFunc(t.Context(), s.pool, func(tx pgx.Tx) error {
		first, err := s.timers.FirstTime(t.Context(), tx, "mailer", "a")
		require.False(t, first)
		return err
	}))
}

func TestGuideRemovesTimersThatAreInTheOutbox(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.schedule(timer.Timer{Destination: "mail", Key: "claimed"})
	s.claim(1)
	s.run(`INSERT INTO ladder.timers SELECT destination, key, due, message_id, content_type, headers, body FROM ladder.outbox`)
	s.schedule(timer.Timer{Destination: "mail", Key: "waiting"})

	s.run(statementsOfManual(t, "reference/database.md", "Rows that you edit by hand"))

	require.Equal(t, "waiting", s.ask(s.pool, `SELECT key FROM ladder.timers`))
	require.Equal(t, "claimed", s.ask(s.pool, `SELECT key FROM ladder.outbox`))
}

func TestGuideErasesOneCustomer(t *testing.T) {
	t.Parallel()
	const erased, kept = "c8f3a21e", "c8f3a21f"
	s := newSite(t)
	for i, customer := range []string{erased, kept} {
		mentions := []timer.Timer{
			{Destination: "mail", Key: customer + ":order"},
			{Destination: "mail", Key: fmt.Sprint("header", i), Headers: map[string]string{"customer": customer}},
			{Destination: "mail", Key: fmt.Sprint("body", i), Body: []byte("\xff\x00" + strings.ToUpper(customer))},
			{Destination: timer.ToExchange("events", customer), Key: "routed"},
		}
		s.scheduleMany(mentions)
		s.claim(len(mentions))
		for _, m := range mentions {
			m.Delay = time.Hour
			s.schedule(m)
			s.repeat(timer.Recurring{Destination: m.Destination, Key: m.Key, Cron: "@daily", Headers: m.Headers, Body: m.Body})
		}
		s.run(`INSERT INTO ladder.handled VALUES ('mailer', 'welcome:` + customer + `')`)
	}
	s.run(`ANALYZE ladder.recurring, ladder.timers, ladder.outbox, ladder.handled`)
	mentioning := func(rows, customer string) string {
		return s.ask(s.pool, fmt.Sprintf(`SELECT count(*) FROM %s AS r WHERE r::text ~ '%s|%[2]x|%x'`, rows, customer, strings.ToUpper(customer)))
	}
	const statistics = `(SELECT * FROM pg_stats WHERE schemaname = 'ladder')`
	require.NotEqual(t, "0", mentioning(statistics, erased))

	s.run(statementsOfManual(t, "backups.md", "Erase a customer"))

	for table, rowsOfEach := range map[string]string{"recurring": "4", "timers": "4", "outbox": "4", "handled": "1"} {
		require.Equal(t, "0", mentioning("ladder."+table, erased), table)
		require.Equal(t, rowsOfEach, mentioning("ladder."+table, kept), table)
	}
	require.Equal(t, "0", mentioning(statistics, erased))
}

// This is the reason for the advice under "Failover" in docs/reference/database.md.
func TestRunAfterARestoreHasAHandledDueTimeAndALongerSpan(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2030-01-01 12:00Z")
	s.repeat(timer.Recurring{Key: "ann", Cron: "@daily"})
	s.run(`CREATE TABLE ladder.backup AS TABLE ladder.recurring`)
	broker := brokertest.VHost(t)
	inbox := newMailbox(t, broker)
	publisher := newPublisher(t, broker)
	stop := s.relay(publisher, timer.RelayConfig{})
	s.pass("2030-01-02 00:00Z")
	stop()

	s.run(`DELETE FROM ladder.recurring; INSERT INTO ladder.recurring TABLE ladder.backup`)
	const twoRunsLater = "2030-01-04 12:00Z"
	s.setClock(twoRunsLater)
	s.relay(publisher, timer.RelayConfig{})
	s.pass(twoRunsLater)

	// spans counts each MessageId once, so the two runs have different ones.
	require.ElementsMatch(t, []string{"ann 01-02 00:00 UTC to 01-03 00:00", "ann 01-02 00:00 UTC to 01-05 00:00"}, s.spans(inbox))
	for _, a := range inbox.all() {
		if due, isRun := timer.DueTime(&a.Delivery); isRun {
			require.Equal(t, "2030-01-02T00:00:00Z", due.Format(time.RFC3339))
		}
	}
}

// statementsOfManual returns the SQL in a section of a page in docs, as one script.
func statementsOfManual(tb testing.TB, page, heading string) string {
	tb.Helper()
	guide, err := os.ReadFile("../docs/" + page)
	require.NoError(tb, err)
	_, section, found := strings.Cut(string(guide), "\n## "+heading+"\n")
	require.True(tb, found, heading)
	section, _, _ = strings.Cut(section, "\n## ")
	statements := regexp.MustCompile(`(?m)^ {4,}[A-Z]{4,}\b[^;]*;$`).FindAllString(section, -1)
	require.NotEmpty(tb, statements, heading)
	return strings.Join(statements, "\n")
}
