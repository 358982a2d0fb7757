package timer_test

import (
	"fmt"
	"log"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/timer"
)

func ExampleRecurring_NextRuns() {
	payday := timer.Recurring{Cron: "0 9 LW * *", Zone: "Europe/Berlin"}
	runs, err := payday.NextRuns(time.Date(2027, time.January, 1, 0, 0, 0, 0, time.UTC), 3)
	if err != nil {
		log.Fatal(err)
	}
	for _, run := range runs {
		fmt.Println(run.Format("Mon 2 Jan 15:04 MST"))
	}
	// Output:
	// Fri 29 Jan 09:00 CET
	// Fri 26 Feb 09:00 CET
	// Wed 31 Mar 09:00 CEST
}

func TestNextRunsRefuses(t *testing.T) {
	t.Parallel()
	_, err := timer.Recurring{Cron: "0 9 ? * 2-6"}.NextRuns(time.Now(), 1)
	require.ErrorIs(t, err, timer.ErrInvalidSchedule)
	for _, n := range []int{0, 10_001} {
		_, err = timer.Recurring{Cron: "@daily"}.NextRuns(time.Now(), n)
		require.ErrorIs(t, err, ladder.ErrInvalidConfig)
	}
}

func TestAPrefixSetsTheZoneOfASchedule(t *testing.T) {
	t.Parallel()
	s := newClockSite(t, "2021-06-01T07:00Z")
	s.repeat(timer.Recurring{Key: "a", Cron: "CRON_TZ=Asia/Tokyo 0 9 * * *"})
	stored := s.schedules(timer.ListOptions{})[0]
	require.Equal(t, "Asia/Tokyo", stored.Zone)
	require.Equal(t, "2021-06-02T09:00:00+09:00", stored.Next[0].Format(time.RFC3339))
}
