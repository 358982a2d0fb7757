package main

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestTimersExplainShowsTheNextRuns(t *testing.T) {
	t.Parallel()
	r := command(t, "timers", "explain", "0 9 * * MON#2", "--zone", "Europe/Berlin", "--after", "2027-02-08 08:30", "--most", "3")
	assert.Equal(t, ran{0, `run (Europe/Berlin)            in UTC                after the previous
Mon 2027-02-08 09:00:00 CET    2027-02-08 08:00:00   -
Mon 2027-03-08 09:00:00 CET    2027-03-08 08:00:00   28d
Mon 2027-04-12 09:00:00 CEST   2027-04-12 07:00:00   34d23h
`, ""}, r)

	begun := time.Now()
	r = command(t, "timers", "explain", "CRON_TZ=Asia/Tokyo 0,30 * * * *", "-o", "json")
	var e explainedSchedule
	require.NoError(t, json.Unmarshal([]byte(r.out), &e), r.err)
	assert.Equal(t, "Asia/Tokyo", e.Zone)
	require.Len(t, e.Next, 10)
	assert.WithinRange(t, e.Next[0], begun, time.Now().Add(30*time.Minute))

	assert.Equal(t, 0, command(t, "timers", "explain", "@every 1000w", "--most", "1000", "-o", "json").code)
}

func TestTimersExplainRefuses(t *testing.T) {
	t.Parallel()
	for cause, arguments := range map[string][]string{
		"in Quartz and AWS":      {"0 9 ? * 2-6"},
		"in quotes":              {"0", "9", "go.mod", "go.mod", "MON"},
		`Zone "Berlin"`:          {"@daily", "--zone", "Berlin"},
		"must not be empty":      {"@daily", "--zone", ""},
		"--most 0":               {"@daily", "--most", "0"},
		`--after "soon" is not `: {"@daily", "--after", "soon"},
	} {
		r := command(t, append([]string{"timers", "explain"}, arguments...)...)
		assert.Equal(t, 2, r.code, cause)
		assert.Contains(t, r.err, cause)
		assert.Empty(t, r.out)
	}
}
