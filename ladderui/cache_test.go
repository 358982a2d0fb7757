package ladderui

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// countingLoader returns a question that takes a time, and whose answers are 1, 2 and so on.
func countingLoader(takes time.Duration, err error) func(context.Context) (int, error) {
	asked := 0
	return func(context.Context) (int, error) {
		asked++
		n := asked
		time.Sleep(takes)
		return n, err
	}
}

func TestCache(t *testing.T) {
	t.Parallel()
	type step struct {
		after  time.Duration
		answer int
		waits  bool
	}
	for name, c := range map[string]struct {
		takes time.Duration
		err   error
		steps []step
	}{
		"quick": {time.Millisecond, nil, []step{{0, 1, true}, {time.Second / 2, 1, false}, {time.Second, 2, true}}},
		"slow": {2 * time.Second, nil, []step{
			{0, 1, true}, {7 * time.Second, 1, false}, {2 * time.Second, 1, false}, {3 * time.Second, 2, false}, {time.Hour, 3, true},
		}},
		"slow error": {5 * time.Second, errors.New("down"), []step{{0, 1, true}, {2 * time.Second, 1, false}, {5500 * time.Millisecond, 2, false}}},
	} {
		synctest.Test(t, func(t *testing.T) {
			var m cache[int]
			load := countingLoader(c.takes, c.err)
			for i, s := range c.steps {
				time.Sleep(s.after)
				began := time.Now()
				got, err := m.get(t.Context(), new(backgroundTasks), time.Minute, load)
				require.Equal(t, c.err, err)
				assert.Equal(t, s.answer, got, "%s, step %d", name, i)
				assert.Equal(t, s.waits, time.Since(began) > 0, "%s, step %d", name, i)
			}
		})
	}
}

func TestAValueIsReusedForTheMinimumAge(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := cache[int]{minAge: 30 * time.Second}
		load := countingLoader(time.Millisecond, nil)
		expectAfter := func(wait time.Duration, want int) {
			time.Sleep(wait)
			got, err := c.get(t.Context(), new(backgroundTasks), time.Minute, load)
			require.NoError(t, err)
			assert.Equal(t, want, got)
		}
		c.set(17)
		expectAfter(29*time.Second, 17)
		expectAfter(2*time.Second, 1)
		expectAfter(29*time.Second, 1)
		expectAfter(2*time.Second, 2)
	})
}

func TestInvalidateDiscardsARunningLoad(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var m cache[int]
		load := countingLoader(2*time.Second, nil)
		shortCtx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := m.get(shortCtx, new(backgroundTasks), time.Minute, load)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		m.invalidate()
		time.Sleep(1500 * time.Millisecond)
		got, err := m.get(t.Context(), new(backgroundTasks), time.Minute, load)
		require.NoError(t, err)
		assert.Equal(t, 2, got)
	})
}

func TestGetFreshReusesOnlyRecentSuccesses(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var c cache[int]
		load := countingLoader(600*time.Millisecond, nil)
		expect := func(want int, why string) {
			got, err := c.getFresh(t.Context(), time.Now(), load)
			require.NoError(t, err, why)
			assert.Equal(t, want, got, why)
		}
		_, err := c.getFresh(t.Context(), time.Now(), countingLoader(0, errors.New("down")))
		require.Error(t, err)
		expect(1, "an error is not reused")
		expect(1, "a value is reused")
		time.Sleep(500 * time.Millisecond)
		time.AfterFunc(time.Millisecond, c.invalidate)
		expect(2, "the age counts from the start of the load")
		expect(3, "the cache was invalidated during the load")
	})
}

func TestCallersThatHaveWaitedForASlowLoadShareIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var c cache[int]
		load := countingLoader(6*time.Second, nil)
		expect := func(askedAt time.Time, want int, why string) {
			got, err := c.getFresh(t.Context(), askedAt, load)
			require.NoError(t, err, why)
			assert.Equal(t, want, got, why)
		}
		began := time.Now()
		expect(began, 1, "the first caller loads")
		expect(began.Add(5*time.Second), 1, "this caller has asked during the load")
		expect(time.Now(), 2, "this caller has asked after it")
		c.invalidate()
		expect(began, 3, "a change outdates the load for all callers")
	})
}
