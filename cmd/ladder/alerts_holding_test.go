package main

import (
	"cmp"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// troubleHoldingQueues declares the holding queues of ladder.3x1s and returns their names. It
// leaves a ready message in hold-0 and hold-echo, and an expired one in hold-1.
func troubleHoldingQueues(t *testing.T, ch *amqp.Channel) []string {
	t.Helper()
	l, err := ladder.New(ladder.Config{Levels: 3, Unit: time.Second})
	require.NoError(t, err)
	require.NoError(t, l.DeclareHolding(t.Context(), ch))
	for queue, expiration := range map[string]string{"hold-0": "3600000", "hold-1": "0", "hold-echo": "3600000"} {
		require.NoError(t, ch.Publish("ladder.3x1s."+queue, "0.0.0.email", false, false, amqp.Publishing{Expiration: expiration, Body: []byte("hello")}))
	}
	return l.HoldingQueues()
}

// Each scenario starts with 500 delayed messages of 1000 bytes together in each holding queue.
func TestFaultAlertsOfHoldingQueues(t *testing.T) {
	t.Parallel()
	of := func(metric string) string {
		return `rabbitmq_detailed_queue_messages_` + metric + `{job="rabbit",instance="a",vhost="/",queue="ladder.3x1s.hold-1"}`
	}
	for name, c := range map[string]struct {
		changes scraped
		scenario
	}{
		"delayed messages":   {},
		"busy":               {scraped{of("ready"): strings.Repeat("3 1 4 ", 40), of("bytes"): strings.Repeat("1300 1100 1400 ", 40)}, scenario{}},
		"blocked":            {scraped{of("ready"): "1+1x59 60x100"}, scenario{alerts: []firing{{"LadderHoldingBlocked", "hold-1", "60"}}}},
		"blocked, since now": {scraped{of("ready"): "0x60 1x100"}, scenario{}},
		"stuck":              {scraped{of("bytes"): "1001+1x59 1060x100"}, scenario{alerts: []firing{{"LadderHoldingStuck", "hold-1", "60"}}}},
		"no leader":          {scraped{of("ready"): "0x10 stale"}, scenario{alerts: []firing{{"LadderHoldingMissing", "", "7"}}}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := c.scenario
			s.arguments, s.interval, s.at = []string{"--levels", "3", "--unit", "1s"}, "15s", cmp.Or(s.at, "17m")
			s.series = scraped{of("bytes"): "1000x200", of("ready_bytes"): "1000x200", of("unacked_bytes"): "0x200"}
			for _, queue := range []string{"level-00", "level-01", "level-02", "parking"} {
				s.series.queue("a", queue, "0x200", "0x200")
			}
			for i := range 8 {
				s.series.queue("a", fmt.Sprint("hold-", i), "500x200", "0x200")
			}
			s.series.queue("a", "hold-echo", "50x200", "2x200")
			s.series.queue("a", "echo.lost", "2x200", "2x200")
			maps.Copy(s.series, c.changes)
			d, _ := dashboardOf(t, s.arguments...)
			s.present = []string{d.Panels[0].Targets[0].Expr + " == 4000"}
			s.other = maps.Clone(s.series)
			s.other.fail(4, 1)
			s.check(t)
		})
	}
}

// An older broker has no holding queues, and a limit of queues can leave only the first few.
func TestFaultAlertsWithoutHoldingQueues(t *testing.T) {
	t.Parallel()
	for _, declared := range []int{0, 3} {
		s := scenario{arguments: []string{"--levels", "3", "--unit", "1s"}, interval: "15s", at: "17m", series: scraped{}}
		for _, queue := range []string{"level-00", "level-01", "level-02", "parking"} {
			s.series.queue("a", queue, "0x200", "0x200")
		}
		for i := range declared {
			s.series.queue("a", fmt.Sprint("hold-", i), "0x200", "0x200")
		}
		s.check(t)
	}
}
