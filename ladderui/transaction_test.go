package ladderui_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/ladderui"
	"github.com/rabbitladder/ladder/timer"
	"github.com/rabbitladder/ladder/timer/timertest"
)

func TestAChangeThatTimesOutSaysWhetherItTookEffect(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	s.schedule(destination, "a:1")
	s.claimed(destination, "a:2", 1, "-infinity")
	before := s.list(destination)
	config := s.pool.Config()
	config.ConnConfig.RuntimeParams["lock_timeout"] = "50ms"
	impatient, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	defer impatient.Close()
	holder, err := s.pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = holder.Rollback(context.Background()) }()
	_, err = holder.Exec(t.Context(), strings.ReplaceAll("SELECT FROM ladder.timers, ladder.outbox FOR UPDATE", "ladder", s.schema))
	require.NoError(t, err)

	withoutTransactions := struct{ timer.DB }{impatient}
	for want, db := range map[string]timer.DB{"nothing has changed": impatient, "may have taken effect": withoutTransactions} {
		s.restart(db)
		lines := url.Values{"once": {"1"}, "destination": {destination}, "lines": {`{"key": "a:1", "delay": "1h"}`}}
		contains(t, s.text(http.MethodPost, "add", lines), want, "lock timeout")
		contains(t, s.form(prefixPath("a:", "cancel", ""), "")(), want, "lock timeout")
		contains(t, s.form(prefixPath("a:", "move", "1h"), "")(), want, "lock timeout")
		contains(t, s.form("timers?unsendable=1", "resend")(), want, "lock timeout")
	}
	require.Equal(t, before, s.list(destination))

	s.restart(impatient)
	s.schedule(destination, "b:1")
	s.exec(`CREATE FUNCTION ladder.wait() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM FROM ladder.outbox FOR UPDATE; RETURN NULL; END'`)
	_, err = holder.Exec(t.Context(), "ROLLBACK AND CHAIN")
	require.NoError(t, err)
	s.exec(`CREATE CONSTRAINT TRIGGER wait AFTER DELETE ON ladder.timers INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION ladder.wait()`)
	_, err = holder.Exec(t.Context(), "SELECT FROM "+s.schema+".outbox FOR UPDATE")
	require.NoError(t, err)
	contains(t, s.form(prefixPath("b:", "cancel", ""), "")(), "may have taken effect", "lock timeout") // at the commit
}

func TestTimersInMemoryNeedNoPool(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		timers := timertest.New(t, b, timer.Config{})
		page, err := ladderui.New(ladderui.Config{
			Operator: unreachable(t, ladder.Config{}), Authorize: func(*http.Request) bool { return true },
			Timers: timers, Database: (*pgxpool.Pool)(nil),
		})
		require.NoError(t, err)
		form := url.Values{"once": {"1"}, "tally": {"AAAAAAAAAAA"}}
		request := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/"+prefixPath("a:", "cancel", ""), strings.NewReader(form.Encode()))
		request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		answer := httptest.NewRecorder()
		page.ServeHTTP(answer, request)
		require.Contains(t, answer.Header().Get("Location"), "changed=0")
	})
}
