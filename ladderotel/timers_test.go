package ladderotel_test

import (
	"errors"
	"fmt"
	"maps"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder"
)

func TestTimers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		o := newTelemetry(t, newLadder(t, ladder.Config{}))
		assert.Empty(t, o.collect(t).of("ladder.timers."), "a program without timers exports none of it")

		for i := range 100 {
			o.TimerSent(fmt.Sprintf("customer.%d", i), time.Second)
		}
		o.TimerSent("reminders", -time.Second)
		o.TimerFailed("reminders", &ladder.PublishError{Err: ladder.ErrNacked})
		o.TimerFailed("reminders", errors.New("something else"))
		o.TimersWaiting(5, time.Hour)
		o.TimersWaiting(7, 1500*time.Millisecond)
		o.TimersStopped(9, 9)
		o.TimersStopped(3, 0)
		assert.Equal(t, map[string]float64{"ladder.timers.skipped{}": 0}, o.collect(t).of("ladder.timers.skipped"))
		o.RunsSkipped("reminders")
		o.RunsSkipped("digests")
		s := o.collect(t)
		counted := map[string]float64{
			"ladder.timers.sent{}": 101, "ladder.timers.lateness{}": 101, "ladder.timers.skipped{}": 2,
			"ladder.timers.failed{error.type=nacked}": 1, "ladder.timers.failed{error.type=other}": 1,
		}
		all := map[string]float64{"ladder.timers.pending{}": 7, "ladder.timers.overdue{}": 1.5, "ladder.timers.unsendable{}": 3, "ladder.timers.paused{}": 0}
		maps.Copy(all, counted)
		assert.Equal(t, all, s.of("ladder.timers."))
		assert.InDelta(t, 100, s["ladder.timers.lateness{}"].sum, 0)

		time.Sleep(30 * time.Second)
		assert.Equal(t, all, o.collect(t).of("ladder.timers."))
		time.Sleep(30 * time.Second)
		assert.Equal(t, counted, o.collect(t).of("ladder.timers."), "the relay has ended")
	})
}
