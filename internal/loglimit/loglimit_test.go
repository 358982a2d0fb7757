package loglimit_test

import (
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/loglimit"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

func TestOneCauseGetsFewLines(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var log fixture.LockedBuffer
		logger, flush := loglimit.Logger(slog.New(slog.NewTextHandler(&log, nil)), "late", "early")
		write := func(message string, n int) {
			var writers sync.WaitGroup
			for range n {
				writers.Go(func() { logger.Warn(message) })
			}
			writers.Wait()
		}
		var read int
		newLines := func(want int) string {
			t.Helper()
			synctest.Wait()
			text := log.String()[read:]
			read += len(text)
			require.Equal(t, want, strings.Count(text, "\n"), text)
			return text
		}
		write("late", 641)
		newLines(5)
		write("early", 1)
		write("other", 20)
		newLines(21)
		time.Sleep(time.Minute)
		assert.Contains(t, newLines(1), "msg=late lines_omitted=635\n")

		write("late", 100)
		time.Sleep(time.Minute)
		assert.Contains(t, newLines(1), "lines_omitted=99\n", "the cause goes on")
		time.Sleep(time.Minute)
		newLines(0)

		write("late", 8)
		assert.NotContains(t, newLines(5), "lines_omitted", "a new cause")
		flush()
		assert.Contains(t, newLines(1), "lines_omitted=2\n")
		time.Sleep(time.Hour)
		newLines(0)
	})
}
