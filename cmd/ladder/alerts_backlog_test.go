package main

import (
	"fmt"
	"maps"
	"strings"
	"testing"
)

// idleLadder returns a scenario with the empty queues of ladder.3x1s.
func idleLadder(at string) scenario {
	s := scenario{arguments: []string{"--levels", "3", "--unit", "1s"}, interval: "1m", at: at, series: scraped{}}
	for _, queue := range []string{"level-00", "level-01", "level-02", "parking"} {
		s.series.queue("a", queue, "0x1500", "0x1500")
	}
	return s
}

func TestAlertsOfBacklogs(t *testing.T) {
	t.Parallel()
	s := idleLadder("30m")
	add := func(node, queue, messages, ready string) {
		labels := fmt.Sprintf(`{job="rabbit",instance=%q,vhost="/",queue=%q}`, node, queue)
		s.series["rabbitmq_detailed_queue_messages"+labels], s.series["rabbitmq_detailed_queue_messages_ready"+labels] = messages, ready
	}
	for queue, c := range map[string]struct{ messages, ready, alert string }{
		"gone":         {"0x14 40x20", "0x14 40x20", "40"},
		"paused":       {"1+1x40", "1+1x40", "31"},
		"hang":         {"60x40", "40x40", "40"},
		"crash-loop":   {"60x40", strings.Repeat("60 40 ", 20), "60"},
		"leader-moves": {"9x22 stale", "9x22 stale", "9"},
		"recent":       {"0x16 40x20", "0x16 40x20", ""},
		"slow-batch":   {"90x11 89x11 88x11", "80x11 79x11 78x11", ""},
		"rollout":      {"0x20 10+10x5 20 0x10", "0x20 10+10x5 20 0x10", ""},
		"long-jobs":    {"10x40", "0x40", ""},
		"busy":         {strings.Repeat("70 50 90 ", 15), strings.Repeat("50 30 70 ", 15), ""},
	} {
		add("a", queue, c.messages, c.ready)
		add("a", queue+".failed", "0x40", "0x40")
		s.series.queue("a", "level-entry."+queue, "0x40", "0x40")
		if c.alert != "" {
			s.alerts = append(s.alerts, firing{"LadderBacklogNotFalling", "queue=" + queue, c.alert})
		}
	}
	add("b", "leader-moves", "_x21 9x20", "_x21 9x20")
	for _, queue := range []string{"unrelated", "ladder.3x1s.journal", "ladder.3x1s.echo-rate.gone"} {
		add("a", queue, "5x40", "5x40")
	}
	for queue, helper := range map[string]string{"no-entry": "no-entry.failed", "own-failed-queue": "ladder.3x1s.level-entry.own-failed-queue"} {
		add("a", queue, "5x40", "5x40")
		add("b", helper, "0x40", "0x40")
		s.alerts = append(s.alerts, firing{"LadderBacklogNotFalling", "queue=" + queue, "5"})
	}
	s.other = maps.Clone(s.series)
	s.other.fail(4, 1)
	s.check(t)
}

func TestAlertsOfStoppedMessages(t *testing.T) {
	t.Parallel()
	for at, alerts := range map[string][]firing{"23h59m": nil, "24h1m": {{"LadderStoppedNotEmpty", "stopped", "7"}}} {
		s := idleLadder(at)
		s.series.queue("a", "stopped", "7x1500", "7x100 0x10 7x1400") // an operator lists them
		s.alerts = alerts
		_, rules := rulesOf(t, s.arguments...)
		s.test(t, directoryWith(t, rules["LadderStoppedNotEmpty"]), rules)

		s.every = "15m" // enough to see that no other alert fires after a day
		s.check(t)
	}
}
