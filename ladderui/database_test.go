package ladderui_test

import (
	"context"
	crypto "crypto/rand"
	"html"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ladderui"
	"github.com/rabbitladder/ladder/timer"
)

// hostile is a key that markup, addresses, forms, patterns and the page's prose could all change.
const hostile = "<script>x</script>\"'&a=%41+_\\ `b` 2026-01-01 00:00:00 UTC\nü"

// A timerSite is the page with a database, but without a broker or a relay.
type timerSite struct {
	*site
	timers *timer.Timers
	pool   *pgxpool.Pool
	schema string
}

func newTimerSite(tb testing.TB) *timerSite {
	tb.Helper()
	s := &timerSite{site: &site{TB: tb}, schema: "test_" + strings.ToLower(crypto.Text())}
	var err error
	s.pool, err = pgxpool.New(tb.Context(), postgrestest.URL(tb))
	require.NoError(tb, err)
	tb.Cleanup(s.pool.Close)
	s.timers, err = timer.New(timer.Config{Schema: s.schema})
	require.NoError(tb, err)
	require.NoError(tb, s.timers.Migrate(testwait.Context(tb), s.pool))
	tb.Cleanup(func() { s.exec(`DROP SCHEMA ladder CASCADE`) })
	s.operator = unreachable(tb, ladder.Config{Unit: time.Minute, Levels: 3})
	s.restart(s.pool)
	return s
}

// restart serves a new page, as another replica does. Requests with the header Role only read.
func (s *timerSite) restart(db timer.DB) {
	s.Helper()
	s.serve(s.operator, func(c *ladderui.Config) {
		c.Timers, c.Database = s.timers, db
		c.MayChange = func(r *http.Request) bool { return r.Header.Get("Role") == "" }
	})
}

// exec runs a statement in which ladder stands for the schema.
func (s *timerSite) exec(statement string, args ...any) {
	s.Helper()
	_, err := s.pool.Exec(context.Background(), strings.ReplaceAll(statement, "ladder", s.schema), args...)
	require.NoError(s, err)
}

// schedule stores timers that are due in two days.
func (s *timerSite) schedule(to string, keys ...string) {
	s.Helper()
	for _, key := range keys {
		_, err := s.timers.Schedule(testwait.Context(s), s.pool, timer.Timer{Destination: to, Key: key, Delay: 48 * time.Hour})
		require.NoError(s, err)
	}
}

// claimed stores a timer that a relay has claimed. It is unsendable if retryAt is "-infinity".
func (s *timerSite) claimed(to, key string, attempts int, retryAt string) {
	s.Helper()
	s.exec(`INSERT INTO ladder.outbox VALUES ($1, $2, now(), gen_random_uuid(), '', '{}', '', $3::text::timestamptz, $4, 'too <large>')`,
		to, key, retryAt, attempts)
}

func (s *timerSite) list(to string) []timer.Entry {
	s.Helper()
	entries, err := s.timers.List(testwait.Context(s), s.pool, to, timer.ListOptions{})
	require.NoError(s, err)
	return entries
}

var (
	tags     = regexp.MustCompile(`<[^>]*>`)
	postForm = regexp.MustCompile(`(?s)<form method="post" action="([^"]*)".*?</form>`)
	hidden   = regexp.MustCompile(`type="hidden" name="([^"]*)" value="([^"]*)"`)
)

// text returns the text of a page.
func (s *timerSite) text(method, path string, form url.Values) string {
	s.Helper()
	status, page := s.ask(method, path, form)
	require.Equal(s, http.StatusOK, status)
	require.NotContains(s, page, "<script>")
	return html.UnescapeString(tags.ReplaceAllString(page, ""))
}

func (s *timerSite) get(path string) string {
	s.Helper()
	return s.text(http.MethodGet, path, nil)
}

// form fetches a page, and returns a function that submits its first form with an action.
func (s *timerSite) form(path, do string) func() string {
	s.Helper()
	action, fields := s.fields(path, do)
	return func() string { return s.text(http.MethodPost, action, fields) }
}

func (s *timerSite) fields(path, do string) (action string, fields url.Values) {
	s.Helper()
	_, page := s.ask(http.MethodGet, path, nil)
	for _, form := range postForm.FindAllStringSubmatch(page, -1) {
		if do != "" && !strings.Contains(form[0], `value="`+do+`"`) {
			continue
		}
		fields = url.Values{"do": {do}}
		for _, field := range hidden.FindAllStringSubmatch(form[0], -1) {
			fields.Set(field[1], html.UnescapeString(field[2]))
		}
		return html.UnescapeString(form[1]), fields
	}
	require.FailNow(s, "no such form", "%q in %s", do, page)
	return "", nil
}

// readOnly checks that a reader sees a text, but cannot submit the form that others have.
func (s *timerSite) readOnly(path, do, text string) {
	s.Helper()
	_, page := s.ask(http.MethodGet, path, nil, "Role", "reader")
	require.Contains(s, page, text)
	require.NotRegexp(s, `method="post"|(href|action)="(prefix|add)`, page)
	action, fields := s.fields(path, do)
	status, _ := s.ask(http.MethodPost, action, fields, "Role", "reader")
	require.Equal(s, http.StatusForbidden, status)
}

func contains(t *testing.T, page string, texts ...string) {
	t.Helper()
	for _, text := range texts {
		require.Contains(t, page, text)
	}
}

// silentDatabase never answers.
type silentDatabase struct{}

func (silentDatabase) QueryRow(ctx context.Context, _ string, _ ...any) pgx.Row {
	<-ctx.Done()
	return failedRow{ctx.Err()}
}

type failedRow struct{ err error }

func (r failedRow) Scan(...any) error { return r.err }

// repeat stores a schedule for 1 July at noon in Tokyo, which is 05:00 in Berlin.
func (s *timerSite) repeat(to, key string) {
	s.Helper()
	_, err := s.timers.Repeat(testwait.Context(s), s.pool, timer.Recurring{Destination: to, Key: key, Cron: "0 12 1 7 *", Zone: "Asia/Tokyo"})
	require.NoError(s, err)
}

// addForm returns a fresh form with some lines.
func (s *timerSite) addForm(lines string) url.Values {
	s.Helper()
	_, form := s.fields("add", "")
	form.Set("destination", destination)
	form.Set("lines", lines)
	return form
}

// details finds what opens the details of a row.
const details = `//summary[.="Details"]`
