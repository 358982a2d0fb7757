package ladderui_test

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ladderui"
	"github.com/rabbitladder/ladder/ops"
)

// The code of docs/page.md.
func TestThePageBehindALogin(t *testing.T) {
	t.Parallel()
	a := newAudit(t, newSite(t, nil), func(*ladderui.Config) {})
	database := newTimerSite(t)
	database.schedule(destination, "trial:42")
	operator, timers, pool := a.operator, database.timers, database.pool
	userName := func(r *http.Request) string { return r.Header.Get("User") }
	isOnCall := func(r *http.Request) bool { return userName(r) == "ann" }
	isStaff := func(r *http.Request) bool { return userName(r) == "bob" || isOnCall(r) }
	requireLogin := func(page http.Handler) http.Handler {
		t.Cleanup(func() { ladderui.Stop(page) })
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if userName(r) == "" {
				http.Redirect(w, r, "/login", http.StatusSeeOther)
				return
			}
			page.ServeHTTP(w, r)
		})
	}
	mux := http.NewServeMux()
	mount := func() error {
		// docs: begin
		page, err := ladderui.New(ladderui.Config{
			Operator:  operator,
			Authorize: isStaff,
			MayChange: isOnCall,
			User:      userName, // a func(*http.Request) string
			Timers:    timers,   // from timer.New
			Database:  pool,     // a *pgxpool.Pool
		})
		if err != nil {
			return err
		}
		mux.Handle("/admin/ladder/", requireLogin(page))
		// docs: end
		return nil
	}
	require.NoError(t, mount())

	answerTo := func(who, path string) *httptest.ResponseRecorder {
		request := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/admin/ladder/"+path, nil)
		request.Header.Set("User", who)
		answer := httptest.NewRecorder()
		mux.ServeHTTP(answer, request)
		return answer
	}
	assert.Equal(t, http.StatusSeeOther, answerTo("", "explain").Code)
	assert.Equal(t, http.StatusForbidden, answerTo("customer", "explain").Code)
	assert.Contains(t, answerTo("bob", "explain").Body.String(), "read-only")
	onCall := answerTo("ann", "explain")
	assert.Equal(t, http.StatusOK, onCall.Code)
	assert.NotContains(t, onCall.Body.String(), "read-only")
	assert.Contains(t, answerTo("bob", "timers").Body.String(), "trial:42")

	a.store(queue, 1, func(int, *amqp.Publishing) {})
	a.until(func(r *ops.Report) bool { return len(r.FailedQueues) == 1 })
	const list = "messages?queue=mailer.failed"
	key := a.find(list, `name="id" value="([^"]*)"`)[0]
	a.server = httptest.NewServer(mux)
	t.Cleanup(a.server.Close)
	a.click(list, doing("replay "+key), ops.ActionReplay, 1, "1 message: id-0")
	journal, err := a.journal.Read(t.Context())
	require.NoError(t, err)
	history := slices.Collect(journal.History(ops.Query{}))
	require.Len(t, history, 1)
	assert.Equal(t, "ann", history[0].By)
}

// nginx should buffer a download, because a slow reader would otherwise keep the queue's messages
// unacknowledged.
func TestNginxBuffersOnlyDownloads(t *testing.T) {
	t.Parallel()
	s := &site{TB: t}
	s.serve(unreachable(t, ladder.Config{}), nil)
	v := s.newVisitor()
	require.Equal(t, "no", v.send(http.MethodGet, "explain", nil).header.Get("X-Accel-Buffering"))
	require.Empty(t, v.send(http.MethodGet, "messages.csv", nil).header.Get("X-Accel-Buffering"))
}
