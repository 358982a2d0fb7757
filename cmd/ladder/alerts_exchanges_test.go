package main

import (
	"strings"
	"testing"
)

func TestAlertsOfExchanges(t *testing.T) {
	t.Parallel()
	s := scenario{arguments: []string{"--levels", "3", "--unit", "1s"}, interval: "1m", at: "17m", series: scraped{
		letters("confirmed", "quorum", "at_least_once"): "0+6000x30",
		letters("expired", "quorum", "disabled"):        "0+6000x30", // by the sinks
	}}
	for _, queue := range []string{"level-00", "level-01", "level-02", "parking"} {
		s.series.queue("a", queue, "0x30", "0x30")
	}
	busy := strings.Repeat("4 3 6 ", 10)
	s.series.queue("a", "level-entry-exchange.x.failed", busy, busy)
	s.series.queue("a", "exchange-sink.x.failed", busy, busy)
	s.series.queue("a", "level-entry-exchange.events", "40x30", "0x30")
	s.alerts = []firing{{"LadderEntryStuck", "queue=exchange events", "40"}}
	s.check(t)
}
