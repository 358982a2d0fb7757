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

// withoutDeadlines is the last release without deadlines, timer keys in messages, and jobs.
const withoutDeadlines = "d8fc0df2"

func TestDataOfRemindersAndJobsSurvivesUpgrade(t *testing.T) {
	t.Parallel()
	for _, released := range append(releasesSince(t, withoutDeadlines)[1:], workingTree(t)) {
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
