package main

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v4"
)

// Readers and consumers both hold unacknowledged messages, but only a reader gives them back. The
// test checks each evaluation of the rules, so it also notices an alert that resolves only briefly.
func TestAlertsTellReadersFromConsumers(t *testing.T) {
	t.Parallel()
	const evaluation, end = 15 * time.Second, 15 * time.Minute
	const fast, slow, slowest = 15 * time.Second, time.Minute, 2 * time.Minute
	often := func(samples string) string { return strings.Repeat(samples+" ", 20) }
	cases := map[string]struct {
		scrape       time.Duration
		total, ready string
		from, until  time.Duration // when the alert fires, with the value 3
	}{
		"no reader":         {fast, "0x3 3x60", "0x3 3x60", 2 * time.Minute, end},
		"no reader, slow":   {slow, "0 3x20", "0 3x20", 2 * time.Minute, end},
		"emptied":           {fast, "3x19 0x60", "3x19 0x60", time.Minute, 5 * time.Minute},
		"held and replayed": {fast, "3x19 0x60", "3x17 0x60", time.Minute, 5 * time.Minute},

		"reader":                  {fast, "3x70", "3x19 0 0 3x60", time.Minute, end},
		"reader, slow":            {slow, "3x20", "3x4 0 0 3x20", time.Minute, end},
		"reader, slowest":         {slowest, "3x20", "3 3 0 0 3x20", time.Minute, end},
		"reader of some":          {fast, "3x70", "3x19 1 2 3x60", time.Minute, end},
		"reader, again and again": {fast, "3x70", often("3x4 0 0"), time.Minute, end},
		"reader, just fired":      {slow, "0 3x20", "0 3 3 0 0 3x20", 2 * time.Minute, end},
		"reader, failed scrapes":  {slow, "3x4 stale 3 stale 3x20", "3x4 stale 0 stale 3x20", time.Minute, end},
		// At first, this reader looks like a consumer that has caught up.
		"reader in the first minute": {fast, "0x3 3x60", "0x3 3 3 0 3x60", 165 * time.Second, end},

		"consumer":                {fast, "3x70", "0x70", 0, 0},
		"consumer, single scrape": {fast, "3x70", often("0 0 0 1"), 0, 0},
		"consumer, slow":          {slow, "3x20", often("0 1"), 0, 0},
		"consumer, short burst":   {fast, "3x70", often("0x7 2 2 1"), 0, 0},
		"consumer, often idle":    {fast, often("0 3 3 2 1"), often("0 1 0 0 0"), 0, 0},
		"consumer catches up":     {fast, "3x70", "3x19 " + often("0x6 1"), time.Minute, 10 * time.Minute},
	}
	_, rules := rulesOf(t)
	queues := map[string]string{"LadderFailedNotEmpty": "mailer.failed", "LadderParkingNotEmpty": "ladder.25x1s.parking"}
	var tests []any
	for name, c := range cases {
		var inputs, looks []any
		for alert, queue := range queues {
			for metric, values := range map[string]string{"messages": c.total, "messages_ready": c.ready} {
				series := fmt.Sprintf(`rabbitmq_detailed_queue_%s{vhost="/",queue=%q}`, metric, queue)
				inputs = append(inputs, map[string]string{"series": series, "values": strings.TrimSpace(values)})
			}
			labels := maps.Clone(rules[alert].Labels)
			labels["queue"] = queue
			annotations := expandAnnotations(rules[alert], "3", "queue", queue)
			for at := time.Duration(0); at < end; at += evaluation {
				var want []any
				if c.from <= at && at < c.until {
					want = append(want, map[string]any{"exp_labels": labels, "exp_annotations": annotations})
				}
				looks = append(looks, map[string]any{"eval_time": promDuration(at), "alertname": alert, "exp_alerts": want})
			}
		}
		tests = append(tests, map[string]any{
			"name":            name,
			"interval":        promDuration(c.scrape),
			"input_series":    inputs,
			"alert_rule_test": looks,
		})
	}
	directory := directoryWith(t, rules["LadderFailedNotEmpty"], rules["LadderParkingNotEmpty"])
	text, err := yaml.Marshal(map[string]any{"rule_files": []string{"alerts.yml"}, "evaluation_interval": promDuration(evaluation), "tests": tests})
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(directory, "test.yml"), text, 0o600))
	promtool(t, "test", "rules", filepath.Join(directory, "test.yml"))
}
