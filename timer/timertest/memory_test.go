package timertest

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/relay"
	"github.com/rabbitladder/ladder/timer"
)

// newCounted returns Timers without a relay, and the number of comparisons in their indexes. An
// index compares each row that it visits.
func newCounted(t *testing.T) (timers *timer.Timers, comparisons *int) {
	t.Helper()
	m := newMemory()
	m.host = relay.Host{Wake: func() {}, Cause: func() relay.Drain { return 0 }}
	comparisons = new(int)
	for _, x := range []*index{&m.timers, &m.timersByDue, &m.schedules, &m.schedulesByKey, &m.queue} {
		compare := x.compare
		x.compare = func(a, b *row) int {
			*comparisons++
			return compare(a, b)
		}
	}
	timers, err := internals.New(timer.Config{}, m, minYear)
	require.NoError(t, err)
	return timers, comparisons
}

func TestPagingByDueTimeVisitsFewRowsForEachTimer(t *testing.T) {
	t.Parallel()
	const count = 20_000
	for _, apart := range []time.Duration{0, time.Second} {
		timers, comparisons := newCounted(t)
		first := time.Now().Add(time.Hour).Truncate(time.Second)
		all := make([]timer.Timer, count)
		for i := range all {
			all[i] = timer.Timer{Destination: "mail", Key: fmt.Sprintf("k:%05d", i), At: first.Add(time.Duration(i) * apart)}
		}
		_, err := timers.ScheduleMany(t.Context(), nil, all)
		require.NoError(t, err)

		for _, test := range []struct {
			filter timer.Filter
			want   []timer.Timer
			most   int
		}{
			{timer.Filter{}, all, 3 * count},
			{timer.Filter{Since: first}, all, 3 * count},
			{timer.Filter{Destination: "mail", Prefix: "k:"}, all, 15 * count},
			{timer.Filter{Destination: "mail", Prefix: "k:15"}, all[15_000:16_000], count},
			{timer.Filter{Destination: "mail", Prefix: "k:1500"}, all[15_000:15_010], 1000},
			{timer.Filter{Until: first}, nil, 1000},
			{timer.Filter{Since: first.Add(count * time.Second)}, nil, 1000},
		} {
			*comparisons = 0
			keys := keysByDue(t, timers, test.filter)
			require.Less(t, *comparisons, test.most, test.filter)
			require.Len(t, keys, len(test.want), test.filter)
			for i, key := range keys {
				require.Equal(t, test.want[i].Key, key)
			}
		}
	}
}

func keysByDue(t *testing.T, timers *timer.Timers, filter timer.Filter) (keys []string) {
	t.Helper()
	var options timer.DueOptions
	for {
		page, err := timers.ListDue(t.Context(), nil, filter, options)
		require.NoError(t, err)
		if len(page) == 0 {
			return keys
		}
		for _, e := range page {
			keys = append(keys, e.Key)
			options.After = e
		}
	}
}

func TestSyncOfOneTenantVisitsNoOthers(t *testing.T) {
	t.Parallel()
	const tenants = 3000
	for _, destinations := range []int{1, tenants} {
		timers, comparisons := newCounted(t)
		job := func(tenant int, name string) timer.Recurring {
			return timer.Recurring{
				Destination: fmt.Sprint("mail", tenant%destinations),
				Key:         fmt.Sprint(tenant, ":", name),
				Cron:        "@daily",
			}
		}
		for tenant := range tenants {
			_, err := timers.Repeat(t.Context(), nil, job(tenant, "old"))
			require.NoError(t, err)
		}

		*comparisons = 0
		synced, err := timers.SyncSchedules(t.Context(), nil, "15:", []timer.Recurring{job(15, "new")})
		require.NoError(t, err)
		require.Len(t, synced.Changed, 1)
		require.Len(t, synced.Ended, 1)
		require.Less(t, *comparisons, tenants/4)
	}
}
