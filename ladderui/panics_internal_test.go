package ladderui

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/ops"
	"github.com/rabbitladder/ladder/timer"
)

type panickingDB struct{}

func (panickingDB) QueryRow(context.Context, string, ...any) pgx.Row { panic("a secret bug") }

func withPanickingDB(t *testing.T) Config {
	t.Helper()
	timers, err := timer.New(timer.Config{})
	require.NoError(t, err)
	return Config{Timers: timers, Database: panickingDB{}}
}

func TestAPanicOfTheDatabaseLeavesThePagesWhole(t *testing.T) {
	t.Parallel()
	h, log := newLoggedHandler(t, withPanickingDB(t))
	for _, address := range []string{"/", "/findings", "/find?text=17", "/find?text=18"} {
		answer := httptest.NewRecorder()
		h.ServeHTTP(answer, newGet(t, address))
		page := answer.Body.String()
		assert.Contains(t, page, `id="news"`, "the last part of %s", address)
		assert.NotContains(t, page, "a secret bug", address)
	}
	assert.Contains(t, log.String(), "panickingDB.QueryRow", "the stack")
	unlock, _ := h.taskLocks.tryLock("find")
	assert.NotNil(t, unlock)
}

func TestAPanicOfTheDatabaseIsAFinding(t *testing.T) {
	t.Parallel()
	h, log := newLoggedHandler(t, withPanickingDB(t))
	found := <-h.startTimerCheck(t.Context())
	require.Len(t, found, 1)
	assert.EqualValues(t, "timers-unseen", found[0].Code)
	assert.Contains(t, found[0].Problem, "panicked")
	assert.Contains(t, log.String(), "a secret bug")
}

func TestACacheLoadsAgainAfterAPanic(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var c cache[int]
		var tasks backgroundTasks
		_, err := c.get(t.Context(), &tasks, time.Minute, func(context.Context) (int, error) { panic("a bug") })
		require.ErrorContains(t, err, "panicked")
		time.Sleep(time.Second)
		assert.Empty(t, tasks.running)
		got, err := c.get(t.Context(), &tasks, time.Minute, countingLoader(0, nil))
		require.NoError(t, err)
		assert.Equal(t, 1, got)
	})
}

func TestAPanicOfAnInspectionIsItsError(t *testing.T) {
	t.Parallel()
	h, log := newLoggedHandler(t, Config{})
	_, err := h.askBroker(t.Context(), func(context.Context) (*ops.Report, error) { panic("a bug") })
	require.ErrorContains(t, err, "panicked")
	assert.Contains(t, log.String(), "a bug")
}

func TestAPanicWhileCountingDeliversNoCounts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		withoutOperator := new(handler)
		assert.Nil(t, <-withoutOperator.startCounting(t.Context()))
	})
}

func TestAPanicWhileShowingProgressIsAnErrorOnThePage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var parts []string
		r := requestWith(t.Context(), false)
		r.write = func(part string, _ any) {
			if part == "progress" {
				panic("a bug")
			}
			parts = append(parts, part)
		}
		r.runWithProgress("Grouping.", func() { time.Sleep(2 * progressDelay) })
		assert.Equal(t, []string{"page error"}, parts)
		assert.False(t, r.writingProgress)
	})
}

func TestAPanicEndsOnlyTheCountdownOfAReplay(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		writes := 0
		r := requestWith(t.Context(), false)
		r.write = func(string, any) {
			writes++
			panic("a bug")
		}
		stop := r.startCountdown(messageAction{keys: make([]overview.MessageKey, 10), rate: 1})
		time.Sleep(10 * time.Second)
		stop()
		assert.Equal(t, 1, writes)
	})
}

func TestAPanicOfAuthorizeGoesToTheOperatorsLog(t *testing.T) {
	t.Parallel()
	h, log := newLoggedHandler(t, Config{Authorize: func(*http.Request) bool { panic("a bug") }})
	permit := h.permitSearch(requestWith(t.Context(), false), "ada")
	for range 2 {
		require.ErrorContains(t, permit(overview.Place{Kind: overview.Timers}), "Authorize panicked")
	}
	assert.Contains(t, log.String(), "page=timers")
}
