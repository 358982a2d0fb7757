package timer_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/timer"
)

const (
	forTimersWithoutSeparator = "end it with the separator that follows it in your keys; " +
		"if they have none, Cancel or Move one timer by its key, or List the timers and change each of them"
	forSchedulesWithoutSeparator = "end it with the separator that follows it in your keys; " +
		"if they have none in common, store each schedule with Repeat, and end each with EndRepeat"
)

func requireRefusedPrefix(t *testing.T, err error, prefix, advice string) {
	t.Helper()
	require.ErrorIs(t, err, timer.ErrInvalidKey, prefix)
	require.EqualError(t, err, fmt.Sprintf(
		"ladder: invalid timer key: a prefix that ends in a letter or a digit also selects longer names: %q: %s", prefix, advice))
}

func TestAPrefixOfTimersNeedsASeparator(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.scheduleMany(keyed(time.Hour, numberedKeys("shop-7", 300)...))
	s.scheduleMany(keyed(time.Hour, numberedKeys("店七/注文", 300)...))
	s.scheduleMany(keyed(time.Hour, "shop-7:order-17", "shop-8/order-17", "ann-marie/1", "ann/1", "annA", "ann_1", "anna", "ann→1",
		"order:4", "order:42", "ben", "ben.1", "jose\u0301|1", "राजू 1", "二〇:1"))
	s.schedule(timer.Timer{Destination: "other", Key: "shop-8:order-17", Delay: time.Hour})
	stored := s.count("timers")

	for prefix, advice := range map[string]string{
		"shop-7":     `use "shop-7:"`,
		"shop-8":     `use "shop-8/"`,
		"店七":         `use "店七/"`,
		"二〇":         `use "二〇:"`,
		"jose\u0301": "use \"jose\u0301|\"",
		"राजू":       `use "राजू "`,
		"ann":        `use "ann-" or "ann/" or "ann_" or "ann→"`,
		"ben":        `use "ben.", and Cancel or Move for the key "ben" itself`,
		"order:4":    forTimersWithoutSeparator,
		"jose":       forTimersWithoutSeparator,
		"nobody":     forTimersWithoutSeparator,
	} {
		_, err := s.timers.CancelAll(t.Context(), s.pool, "mail", prefix)
		requireRefusedPrefix(t, err, prefix, advice)
		_, err = s.timers.MoveAll(t.Context(), s.pool, "mail", prefix, time.Hour)
		requireRefusedPrefix(t, err, prefix, advice)
		err = inside.Of(s.timers).CheckPrefix(t.Context(), s.timers, s.pool, "mail", prefix)
		requireRefusedPrefix(t, err, prefix, advice)
		_, err = s.timers.Resend(t.Context(), s.pool, "mail", prefix)
		require.NoError(t, err)
	}
	require.Equal(t, stored, s.count("timers"))
	require.Len(t, s.list("mail", timer.ListOptions{Prefix: "order:4"}), 2)
	require.Equal(t, timer.Changes{Changed: 1}, s.cancelAll("shop-8/"))
}

func TestCheckPrefixNeedsNoDatabaseForAPrefixWithASeparator(t *testing.T) {
	t.Parallel()
	timers, err := timer.New(timer.Config{})
	require.NoError(t, err)
	check := inside.Of(timers).CheckPrefix
	require.NoError(t, check(t.Context(), timers, nil, "mail", "ann:"))
	require.ErrorIs(t, check(t.Context(), timers, nil, "mail", ""), timer.ErrInvalidKey)
	require.ErrorIs(t, check(t.Context(), timers, nil, "", "ann"), ladder.ErrInvalidDestination)
}

func TestAPrefixOfSchedulesNeedsASeparator(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for _, r := range jobs("a tenant-10:invoice", "b tenant-1/invoice", "a tenant-2", "a tenant-2:x", "b tenant-2:y") {
		s.repeat(r)
	}
	for _, test := range []struct {
		prefix string
		list   []timer.Recurring
		advice string
	}{
		{"tenant-1", jobs("a tenant-1:x", "b tenant-1:y"), `use "tenant-1:"`},
		{"tenant-1", jobs("a tenant-1:x", "b tenant-1/y"), forSchedulesWithoutSeparator},
		{"tenant-1", jobs("a tenant-1:x", "a tenant-1"), forSchedulesWithoutSeparator},
		{"tenant-1", jobs("a tenant-1x"), forSchedulesWithoutSeparator},
		{"tenant-1", jobs("a :other"), forSchedulesWithoutSeparator},
		{"tenant-1", nil, `use "tenant-1/"`},
		{"tenant-2", nil, `use "tenant-2:", and EndRepeat for the key "tenant-2" itself`},
		{"tenant-3", nil, forSchedulesWithoutSeparator},
	} {
		_, err := s.timers.SyncSchedules(t.Context(), s.pool, test.prefix, test.list)
		requireRefusedPrefix(t, err, test.prefix, test.advice)
	}
	require.Equal(t, 5, s.count("recurring"))
}

// A prefix that selects only some of the keys would be wrong advice.
func TestAnUnfinishedSearchSuggestsNoPrefix(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	keys := []string{"a:1", "a，1"}
	for letter := '一'; len(keys) < 200; letter++ {
		keys = append(keys, "a"+string(letter)+"1")
	}
	s.scheduleMany(keyed(time.Hour, keys...))
	_, err := s.timers.CancelAll(t.Context(), s.pool, "mail", "a")
	requireRefusedPrefix(t, err, "a", forTimersWithoutSeparator)

	s.run(`DROP TABLE ladder.timers CASCADE`)
	_, err = s.timers.CancelAll(t.Context(), s.pool, "mail", "a")
	requireRefusedPrefix(t, err, "a", forTimersWithoutSeparator)
}
