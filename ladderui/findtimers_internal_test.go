package ladderui

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestAFindStopsWaitingForTheDatabase(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := new(handler)
		unlock, _ := h.taskLocks.tryLock("find")
		defer unlock()
		_, err := h.searchTimers(t.Context(), "ada", nil)
		require.ErrorIs(t, err, errDatabaseInUse)
	})
}
