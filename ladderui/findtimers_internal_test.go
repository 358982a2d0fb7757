package ladderui

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/timer"
)

func TestAFindStopsWaitingForTheDatabase(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := new(handler)
		unlock, _ := h.taskLocks.tryLock("find")
		defer unlock()
		_, err := h.searchTimers(t.Context(), "ada", func(overview.Place) error { return nil })
		require.ErrorIs(t, err, errDatabaseInUse)
	})
}

// A silentDB answers no query.
type silentDB struct{}

func (silentDB) QueryRow(ctx context.Context, _ string, _ ...any) pgx.Row {
	<-ctx.Done()
	return errorRow{context.Cause(ctx)}
}

// After a refusal, the first query asks for the destinations.
func TestTheTimeForTheDatabaseBeginsAfterAuthorize(t *testing.T) {
	t.Parallel()
	for _, refusal := range []error{nil, assert.AnError} {
		synctest.Test(t, func(t *testing.T) {
			timers, err := timer.New(timer.Config{})
			require.NoError(t, err)
			h := &handler{Timers: timers, Database: silentDB{}}
			var lastAnswer time.Time
			permit := func(overview.Place) error {
				time.Sleep(2 * findTimeout)
				lastAnswer = time.Now()
				return refusal
			}
			ctx, cancel := deadline.WithBudget(t.Context(), findTimeout)
			defer cancel()
			_, err = h.searchTimers(ctx, "ada", permit)
			require.ErrorContains(t, err, "no answer within 30s")
			require.Equal(t, findTimeout, time.Since(lastAnswer))
		})
	}
}
