package compat

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

// withDeadlines is the first release with deadlines, timer keys in messages, and jobs.
const withDeadlines = "30727997"

// storedWithDeadlines is like storedLater, for the directory deadlines in testdata/stored.
var storedWithDeadlines = map[string][]string{
	"deadlines": {
		`listed "failed", attempt 1, expires 2100-01-01T00:00:00Z`,
		`received "retried", attempt 2, expires 2100-01-01T00:00:00Z`,
		`received "waiting", attempt 1, expires 2100-01-01T00:00:00Z`,
	},
}

func TestDataOfDeadlinesSurvivesUpgrade(t *testing.T) {
	t.Parallel()
	requireDataSince(t, withDeadlines, storedWithDeadlines)
}

// withoutJobs is the last release whose schema lacks the table recurring_jobs.
const withoutJobs = "d8fc0df2"

// Such tables take timers before the migration. After it, a stored schedule can become a job.
func TestDataOfTablesWithoutJobsSurvivesUpgrade(t *testing.T) {
	t.Parallel()
	s := leave(t, treeOf(t, withoutJobs), "schedules")
	timers, pool := s.timers(t)
	for _, body := range []string{"paid", "packed"} {
		event := timer.Timer{Destination: "mail", Key: "order-17", Deadline: time.Now().Add(time.Hour), Body: []byte(body)}
		_, err := timers.Schedule(t.Context(), pool, event)
		require.NoError(t, err)
	}
	job := timer.Recurring{Destination: "bill", Key: "job:billing", Cron: "@yearly"}
	_, err := timers.Repeat(t.Context(), pool, job)
	require.NoError(t, err)
	_, err = timers.PauseRepeat(t.Context(), pool, job.Destination, job.Key)
	require.NoError(t, err)

	require.NoError(t, timers.Migrate(testwait.Context(t), pool))
	events, err := timers.List(t.Context(), pool, "mail", timer.ListOptions{})
	require.NoError(t, err)
	assert.Len(t, events, 2)
	s.relay(t, timer.RelayConfig{JobPrefix: "job:", Jobs: []timer.Recurring{job}})
	awaitPausedJob(t, timers, pool, job.Destination)
}

func TestDataOfRemindersAndJobsSurvivesUpgrade(t *testing.T) {
	t.Parallel()
	for _, released := range releasesSince(t, withDeadlines) {
		t.Run(released.name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t)
			s.succeed(t, released.program(t, "reminding"))
			timers, pool := s.timers(t)
			require.NoError(t, timers.Migrate(testwait.Context(t), pool))
			job := timer.Recurring{Destination: "bill", Key: "job:billing", Cron: "@yearly"}
			s.relay(t, timer.RelayConfig{JobPrefix: "job:", Jobs: []timer.Recurring{job}})

			l := fixture.MustLadder(t, ladder.Config{Levels: 4})
			messages := fixture.FailedMessages(t, l, s.url, "texts.failed", 1)
			messages = append(messages, fixture.FailedMessages(t, l, s.url, "texts", 2)...)
			var bodies []string
			for _, d := range messages {
				bodies = append(bodies, string(d.Body))
				assert.Equal(t, "appointment-17", d.TimerKey)
				assert.Equal(t, "2100-01-01T00:00:00Z", d.Expires.UTC().Format(time.RFC3339))
			}
			assert.ElementsMatch(t, []string{"failed", "older", "newer"}, bodies)
			awaitPausedJob(t, timers, pool, job.Destination)
		})
	}
}

// awaitPausedJob waits until a destination has one schedule, which is a paused job.
func awaitPausedJob(t *testing.T, timers *timer.Timers, db timer.DB, destination string) {
	t.Helper()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		stored, err := timers.Schedules(t.Context(), db, destination, timer.ListOptions{})
		require.NoError(c, err)
		require.Len(c, stored, 1)
		assert.True(c, stored[0].Job)
		assert.True(c, stored[0].Paused)
	}, testwait.Limit, 100*time.Millisecond)
}
