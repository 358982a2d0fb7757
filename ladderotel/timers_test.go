package ladderotel_test

import (
	"errors"
	"fmt"
	"maps"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ladderotel"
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
		o.TimersStopped(9, 9)
		time.Sleep(30 * time.Second)
		o.TimersWaiting(7, 1500*time.Millisecond)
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

func TestAHealthyRelayHidesNoSickOne(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		o := newTelemetry(t, newLadder(t, ladder.Config{}))
		expect := func(pending, overdue, unsendable, paused float64, reason string) {
			t.Helper()
			want := map[string]float64{
				"ladder.timers.pending{}":    pending,
				"ladder.timers.overdue{}":    overdue,
				"ladder.timers.unsendable{}": unsendable,
				"ladder.timers.paused{}":     paused,
				"ladder.timers.skipped{}":    0,
			}
			assert.Equal(t, want, o.collect(t).of("ladder.timers."), reason)
		}
		reportHealthy := func() {
			o.TimersWaiting(7, time.Second)
			o.TimersStopped(0, 0)
		}

		o.TimersWaiting(900, time.Hour)
		o.TimersStopped(3, 0)
		time.Sleep(10 * time.Second)
		o.TimersWaiting(800, time.Minute)
		o.TimersStopped(1, 2)
		reportHealthy()
		expect(7, 3600, 3, 2, "pending is the latest report, and each other gauge has its own maximum")

		time.Sleep(15 * time.Second)
		reportHealthy()
		expect(7, 3600, 3, 2, "a slow relay takes 25 seconds from one report to the next")
		time.Sleep(time.Second)
		expect(7, 60, 1, 2, "the first report has expired")
		time.Sleep(10 * time.Second)
		expect(7, 1, 0, 0, "only the healthy relay still reports")
		time.Sleep(48 * time.Second)
		expect(7, 1, 0, 0, "the last report stays for a minute")
		time.Sleep(time.Second)
		assert.Equal(t, map[string]float64{"ladder.timers.skipped{}": 0}, o.collect(t).of("ladder.timers."))
	})
}

func TestAnObserverForEachRelayGivesEachTenantsFigures(t *testing.T) {
	t.Parallel()
	o := newTelemetry(t, newLadder(t, ladder.Config{}))
	for tenant, overdue := range map[string]time.Duration{"a": time.Hour, "b": 0} {
		observer, err := ladderotel.New(o.ladder, ladderotel.Config{
			MeterProvider: o.provider,
			Attributes:    []attribute.KeyValue{attribute.String("tenant", tenant)},
		})
		require.NoError(t, err)
		observer.TimersWaiting(0, overdue)
	}
	want := map[string]float64{"ladder.timers.overdue{tenant=a}": 3600, "ladder.timers.overdue{tenant=b}": 0}
	assert.Equal(t, want, o.collect(t).of("ladder.timers.overdue"))
}
