package operating_test

import (
	"sync"
	"testing"
	"time"

	"github.com/rabbitladder/ladder"
)

func classic(c *ladder.Config) { c.QueueType = ladder.Classic }

// foreign has the configurations of other programs' ladders.
var foreign = map[string]ladder.Config{
	"NServiceBus":     {Format: ladder.FormatNServiceBusV2},
	"Celery, quorum":  {Format: ladder.FormatCelery},
	"Celery, classic": {Format: ladder.FormatCelery, QueueType: ladder.Classic},
}

// onForeignLadders runs a long test on each foreign ladder at the same time. Subtests that call
// t.Parallel would begin after all other tests.
func onForeignLadders(t *testing.T, test func(*testing.T, ladder.Config)) {
	t.Helper()
	var running sync.WaitGroup
	for name, config := range foreign {
		running.Go(func() {
			t.Run(name, func(t *testing.T) { test(t, config) })
		})
	}
	running.Wait()
}

// brief is a ladder in which all delays pass level 0 or 1.
var brief = ladder.Config{Levels: 2, Unit: 100 * time.Millisecond}

// oneLevel is a ladder in which a republished message returns to the end of its level.
var oneLevel = ladder.Config{Levels: 1, Unit: time.Hour}
