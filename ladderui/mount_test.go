package ladderui_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ladderui"
)

// The code of docs/page.md.
func TestThePageBehindALogin(t *testing.T) {
	t.Parallel()
	operator := unreachable(t, ladder.Config{})
	role := func(r *http.Request) string { return r.Header.Get("Role") }
	isOnCall := func(r *http.Request) bool { return role(r) == "on call" }
	isStaff := func(r *http.Request) bool { return role(r) == "staff" || isOnCall(r) }
	requireLogin := func(page http.Handler) http.Handler {
		t.Cleanup(func() { ladderui.Stop(page) })
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if role(r) == "" {
				http.Redirect(w, r, "/login", http.StatusSeeOther)
				return
			}
			page.ServeHTTP(w, r)
		})
	}
	mux := http.NewServeMux()
	mount := func() error {
		// docs: begin
		page, err := ladderui.New(ladderui.Config{Operator: operator, Authorize: isStaff, MayChange: isOnCall})
		if err != nil {
			return err
		}
		mux.Handle("/admin/ladder/", requireLogin(page))
		// docs: end
		return nil
	}
	require.NoError(t, mount())

	answerTo := func(who string) *httptest.ResponseRecorder {
		request := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/admin/ladder/explain", nil)
		request.Header.Set("Role", who)
		answer := httptest.NewRecorder()
		mux.ServeHTTP(answer, request)
		return answer
	}
	assert.Equal(t, http.StatusSeeOther, answerTo("").Code)
	assert.Equal(t, http.StatusForbidden, answerTo("customer").Code)
	assert.Contains(t, answerTo("staff").Body.String(), "read-only")
	onCall := answerTo("on call")
	assert.Equal(t, http.StatusOK, onCall.Code)
	assert.NotContains(t, onCall.Body.String(), "read-only")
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
