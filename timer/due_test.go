package timer_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/timer"
)

func TestListAndCountByDueTime(t *testing.T) {
	t.Parallel()
	s, at := newSite(t), time.Now().Add(-time.Hour).Truncate(time.Second)
	_, err := s.pool.Exec(t.Context(), `DROP TABLE `+s.schema+`.recurring`) // as in version 1
	require.NoError(t, err)
	s.schedule(timer.Timer{Destination: "b", Key: "twice", At: at})
	s.claim(1)
	s.schedule(timer.Timer{Destination: "b", Key: "twice", At: at})
	s.schedule(timer.Timer{Destination: "a", Key: "z", At: at})
	s.schedule(timer.Timer{Destination: "a", Key: "last", At: at.Add(time.Microsecond)})
	body := make([]byte, 300)
	s.schedule(timer.Timer{Destination: "c", Key: "first", At: at.Add(-time.Second), Body: body, ContentType: "x/y", Headers: map[string]string{"h": "v"}})

	keys := func(filter timer.Filter) (keys []string) {
		for options := (timer.DueOptions{Limit: 1}); ; {
			page, err := s.timers.ListDue(t.Context(), s.pool, filter, options)
			require.NoError(t, err)
			if len(page) == 0 {
				total, err := s.timers.CountDue(t.Context(), s.pool, filter)
				require.NoError(t, err)
				require.Equal(t, []int{len(keys)}, total)
				return keys
			}
			require.Nil(t, page[0].Body)
			keys, options.After = append(keys, page[0].Key), page[0]
		}
	}
	assert.Equal(t, []string{"first", "z", "twice", "twice", "last"}, keys(timer.Filter{}))
	assert.Equal(t, []string{"z", "twice", "twice"}, keys(timer.Filter{Since: at, Until: at.Add(1)}))
	assert.Equal(t, []string{"last"}, keys(timer.Filter{Since: at.Add(1)}))
	assert.Equal(t, []string{"first", "last"}, keys(timer.Filter{Contains: "ST"}))
	assert.Equal(t, []string{"z", "last"}, keys(timer.Filter{Destination: "a"}))

	page, err := s.timers.ListDue(t.Context(), s.pool, timer.Filter{}, timer.DueOptions{BodyBytes: 200})
	require.NoError(t, err)
	assert.Equal(t, timer.DueEntry{Destination: "c", Entry: page[0].Entry, ContentType: "x/y", Headers: map[string]string{"h": "v"}, Body: body[:200], Size: 300}, page[0])
	counts, err := s.timers.CountDue(t.Context(), s.pool, timer.Filter{}, at, at.Add(1), at.Add(time.Hour))
	require.NoError(t, err)
	assert.Equal(t, []int{1, 3, 1, 0}, counts)
	forecast, err := s.timers.Forecast(t.Context(), s.pool, timer.Filter{Until: at})
	require.NoError(t, err)
	assert.Equal(t, timer.Forecast{Runs: []int{0}}, forecast)
}

func TestListDueShowsRowsThatRelaysReject(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	_, err := s.pool.Exec(t.Context(), `INSERT INTO `+s.schema+`.timers VALUES
		('a', 'number', '-infinity', gen_random_uuid(), '', '{"n": 1, "nothing": null}', ''), ('a', 'list', 'infinity', gen_random_uuid(), '', '[]', '')`)
	require.NoError(t, err)
	page, err := s.timers.ListDue(t.Context(), s.pool, timer.Filter{}, timer.DueOptions{BodyBytes: 1})
	require.NoError(t, err)
	require.Len(t, page, 2)
	assert.Equal(t, map[string]string{"n": "1", "nothing": ""}, page[0].Headers)
	assert.Equal(t, "list", page[1].Key)
}

func TestBadFilters(t *testing.T) {
	t.Parallel()
	timers, err := timer.New(timer.Config{})
	require.NoError(t, err)
	now := time.Now()
	for want, filter := range map[error]timer.Filter{
		ladder.ErrInvalidConfig: {Since: now, Until: now}, ladder.ErrInvalidDestination: {Destination: "\x00"}, timer.ErrInvalidKey: {Contains: "\xff"},
	} {
		_, err = timers.ListDue(t.Context(), nil, filter, timer.DueOptions{})
		require.ErrorIs(t, err, want)
		_, err = timers.Forecast(t.Context(), nil, filter)
		require.ErrorIs(t, err, want)
	}
	_, err = timers.CountDue(t.Context(), nil, timer.Filter{}, now, now.Add(-1))
	require.ErrorContains(t, err, "must be sorted")
	_, err = timers.ListDue(t.Context(), nil, timer.Filter{}, timer.DueOptions{BodyBytes: -1})
	require.ErrorContains(t, err, "BodyBytes -1")
}

func TestForecast(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for key, cron := range map[string]string{"minute": "* * * * *", "twin": "* * * * *", "paused": "* * * * *", "night": "30 2 * * *"} {
		_, err := s.timers.Repeat(t.Context(), s.pool, timer.Recurring{Destination: "mail", Key: key, Cron: cron, Zone: "Europe/Berlin"})
		require.NoError(t, err)
	}
	set := func(change, key string) {
		_, err := s.pool.Exec(t.Context(), fmt.Sprintf(`UPDATE %s.recurring SET %s WHERE key = $1`, s.schema, change), key)
		require.NoError(t, err)
	}
	forecast := func(filter timer.Filter, splits ...time.Time) timer.Forecast {
		f, err := s.timers.Forecast(t.Context(), s.pool, filter, splits...)
		require.NoError(t, err)
		return f
	}
	set("paused = true", "paused")

	// The clocks go back on the second day, which has 25 hours.
	start := time.Date(2099, 10, 23, 22, 0, 0, 0, time.UTC)
	f := forecast(timer.Filter{Since: start, Until: start.Add(49 * time.Hour)}, start.Add(24*time.Hour))
	assert.Equal(t, timer.Forecast{Schedules: 4, Runs: []int{2*24*60 + 1, 2*25*60 + 1}, First: []timer.Run{
		{Destination: "mail", Key: "minute", Cron: "* * * * *", Zone: "Europe/Berlin", Due: start},
		{Destination: "mail", Key: "twin", Cron: "* * * * *", Zone: "Europe/Berlin", Due: start},
		{Destination: "mail", Key: "night", Cron: "30 2 * * *", Zone: "Europe/Berlin", Due: start.Add(150 * time.Minute)},
	}}, f)
	assert.Equal(t, timer.Forecast{Schedules: 4, First: f.First}, forecast(timer.Filter{Since: start}))
	assert.True(t, forecast(timer.Filter{Until: start}).Incomplete, "the work has a limit")

	set("next = now() - interval '1 day'", "minute")
	past := timer.Filter{Prefix: "minute", Until: time.Now().Add(-time.Hour)}
	assert.Equal(t, []int{1}, forecast(past).Runs, "one run stands for all that were missed")
	set("zone = 'Mars'", "minute")
	assert.True(t, forecast(past).Incomplete)
}
