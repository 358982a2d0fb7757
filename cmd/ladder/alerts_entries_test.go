package main

import (
	"strings"
	"testing"
)

func TestAlertsOfEntries(t *testing.T) {
	t.Parallel()
	s := scenario{arguments: []string{"--levels", "3", "--unit", "1s"}, interval: "1m", at: "17m", series: scraped{
		`rabbitmq_global_messages_dead_lettered_confirmed_total{queue_type="rabbit_quorum_queue",dead_letter_strategy="at_least_once"}`: "0+6000x30",
	}}
	for _, queue := range []string{"level-00", "level-01", "level-02", "parking", "level-entry.idle"} {
		s.series.queue("a", queue, "0x30", "0x30")
	}
	for id, messages := range map[string]string{
		".orders-01": "40x30", "-abcd": "1+1x30", ".slow": "900-10x30", ".busy": strings.Repeat("40 35 60 ", 10), ".recent": "0x14 40x15",
	} {
		s.series.queue("a", "level-entry"+id, messages, "0x30")
	}
	const stuck = "LadderEntryStuck"
	s.alerts = []firing{{stuck, "queue=orders-01", "40"}, {stuck, "level-entry-abcd", "18"}, {stuck, "queue=slow", "730"}}
	s.check(t)
}
