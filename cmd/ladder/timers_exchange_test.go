package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/ops"
	"github.com/rabbitladder/ladder/timer"
)

func TestTimersToExchange(t *testing.T) {
	t.Parallel()
	s, destination := newTimerFixture(t), timer.ToExchange("events", "order.expired")
	s.repeat(destination, "nightly")
	_, err := s.timers.Schedule(t.Context(), s.pool, timer.Timer{Destination: destination, Key: "order:17"})
	require.NoError(t, err)
	require.Contains(t, s.do("list").out, destination)
	require.Contains(t, s.do("schedules").out, destination)
	require.Contains(t, s.do("list", destination).out, "order:17")
	require.Zero(t, s.do("cancel", destination, "order:17", "--yes").code)
	require.NotContains(t, s.do("list", destination).out, "order:17")
}

func TestParkedRunToExchangeNeedsNoConsumer(t *testing.T) {
	t.Parallel()
	run := ops.Parked{PublishedFor: entry.ExchangeAddress("events")}
	run.Message.Headers = map[string]any{"recurring-key": "nightly"}
	var report ops.Report
	report.Parking.Sample = []ops.Parked{run}
	require.Empty(t, new(ladderFlags).parkedSchedules(t.Context(), &report, nil))
}
