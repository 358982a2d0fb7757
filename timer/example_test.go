package timer_test

import (
	"fmt"
	"log"
	"time"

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
