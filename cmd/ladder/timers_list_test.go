package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestTimersByDueTime(t *testing.T) {
	t.Parallel()
	s := newTimerFixture(t)
	s.schedule(s.pool, "a", 100*time.Hour, "")
	s.schedule(s.pool, "b", 5*time.Hour, "")
	s.schedule(s.pool, "c", time.Hour, "")
	s.leaving("billing", "stuck", never, 1)
	keys := func(arguments ...string) (keys []string) {
		for _, e := range s.listed(arguments...) {
			keys = append(keys, e.Key)
		}
		return keys
	}
	assert.Equal(t, []string{"a", "b", "c"}, keys())
	assert.Equal(t, []string{"c", "b"}, keys("--until", "1d"))
	assert.Equal(t, []string{"b", "a"}, keys("--since", "2h"))
	assert.Equal(t, []string{"a"}, keys("--since", "2h ago", "--search", "A"))
	assert.Regexp(t, `(?s)reminders,c,.*reminders,b,.*reminders,a,`, s.do("list", "reminders", "-o", "csv").out)

	r := s.do("list", "--until", time.Now().AddDate(0, 0, 2).Format(time.DateOnly), "--most", "2")
	require.Zero(t, r.code, r.err)
	assert.Regexp(t, `^destination +key .*\nbilling +stuck .*\nreminders +c .*\n$`, r.out)
	assert.Regexp(t, `more than these 2 timers.*\nIn all, 3 timers are due until \d{4}-\d\d-\d\d 0[01]:00:00.*, not counting the coming runs`, r.err)

	for want, arguments := range map[string][]string{
		`--since "soon" is not a time`:             {"--since", "soon"},
		`write "2h ago"`:                           {"--until=-2h"},
		`until "1h" must be later than since "2h"`: {"--since", "2h", "--until", "1h"},
		"must be given only once":                  {"--until", "2h", "--until", "1h"},
	} {
		r := s.do(append([]string{"list"}, arguments...)...)
		assert.Equal(t, exitUsage, r.code)
		assert.Contains(t, r.err, want)
	}
}
