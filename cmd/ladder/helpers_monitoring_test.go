package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v4"

	"github.com/rabbitladder/ladder/internal/test/testserver"
)

// promtool runs promtool, Prometheus's tool for rules. scripts/ensure-promtool installs it.
func promtool(t *testing.T, arguments ...string) {
	t.Helper()
	testserver.Slow(t)
	path, err := exec.LookPath("promtool")
	if err != nil {
		t.Skip("needs promtool: scripts/ensure-promtool installs it")
	}
	out, err := exec.CommandContext(t.Context(), path, arguments...).CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// written caches the command's output by its arguments, because most scenarios use the same.
var written sync.Map

// rulesOf returns the rules that the command prints, and a directory with these rules in
// alerts.yml.
func rulesOf(t *testing.T, arguments ...string) (directory string, rules map[string]alertRule) {
	t.Helper()
	output := func(format string) []byte {
		line := append([]string{"alerts", "--output", format}, arguments...)
		key := fmt.Sprintf("%q", line)
		if text, ok := written.Load(key); ok {
			return []byte(text.(string))
		}
		r := command(t, line...)
		require.Equal(t, 0, r.code, r.err)
		written.Store(key, r.out)
		return []byte(r.out)
	}
	directory = t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(directory, "alerts.yml"), output("text"), 0o600))
	var file ruleFile
	require.NoError(t, json.Unmarshal(output("json"), &file))
	return directory, file.byName(t)
}

// directoryWith returns a directory whose alerts.yml has only the given rules. promtool takes many
// times as long with all of them.
func directoryWith(t *testing.T, rules ...alertRule) (directory string) {
	t.Helper()
	text, err := yaml.Marshal(ruleFile{[]ruleGroup{{Name: "ladder", Rules: rules}}})
	require.NoError(t, err)
	directory = t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(directory, "alerts.yml"), text, 0o600))
	return directory
}

// byName returns the rules by the name of the alert, or of the level for LadderLevelNotFalling.
func (f ruleFile) byName(t *testing.T) map[string]alertRule {
	t.Helper()
	require.Len(t, f.Groups, 1)
	rules := map[string]alertRule{}
	for _, rule := range f.Groups[0].Rules {
		name := rule.Alert
		if name == "LadderLevelNotFalling" {
			name = strings.TrimPrefix(rule.Annotations["summary"], "Messages do not leave ")
		}
		rules[name] = rule
	}
	return rules
}

// A scenario has the series that Prometheus scrapes from a broker with the ladder ladder.3x1s, and
// the alerts that must fire.
type scenario struct {
	arguments []string
	series    scraped
	other     scraped // other series that must give the same alerts, or nil
	interval  string  // of scrapes
	every     string  // how often the rules are evaluated; by default each minute
	at        string  // when to check the alerts
	alerts    []firing
	present   []string // selectors that must select something
}

// scraped are series: names with labels, and values in promtool's notation.
type scraped map[string]string

type firing struct {
	rule  string
	of    string // a queue of ladder.3x1s without that name, another label as name=value, or "" for alerts about the whole
	value string
}

func (s *scenario) check(t *testing.T) {
	t.Helper()
	directory, rules := rulesOf(t, s.arguments...)
	s.test(t, directory, rules)
}

// test tests the rules in a directory with promtool.
func (s *scenario) test(t *testing.T, directory string, rules map[string]alertRule) {
	t.Helper()
	expected := map[string][]any{}
	for _, rule := range rules {
		expected[rule.Alert] = []any{}
	}
	for _, a := range s.alerts {
		rule := rules[a.rule]
		if a.rule == "LadderLevelNotFalling" {
			rule = rules["ladder.3x1s."+a.of]
		}
		require.NotEmpty(t, rule.Alert, a.rule)
		labels := maps.Clone(rule.Labels)
		label, value, given := strings.Cut(a.of, "=")
		if !given && a.of != "" {
			label, value = "queue", "ladder.3x1s."+a.of
		}
		if label != "" {
			labels[label] = value
		}
		annotations := expandAnnotations(rule, a.value, label, value)
		expected[rule.Alert] = append(expected[rule.Alert], map[string]any{"exp_labels": labels, "exp_annotations": annotations})
	}
	var looks []any
	for _, name := range slices.Sorted(maps.Keys(expected)) {
		looks = append(looks, map[string]any{"eval_time": s.at, "alertname": name, "exp_alerts": expected[name]})
	}
	var expressions []any
	for _, selector := range s.present {
		expressions = append(expressions, map[string]any{
			"expr": fmt.Sprintf("count(%s) > bool 0", selector), "eval_time": s.at, "exp_samples": []any{map[string]any{"labels": "{}", "value": 1}},
		})
	}
	var tests []any
	for _, series := range []scraped{s.series, s.other} {
		var inputs []map[string]string
		for _, name := range slices.Sorted(maps.Keys(series)) {
			inputs = append(inputs, map[string]string{"series": name, "values": series[name]})
		}
		if series != nil {
			tests = append(tests, map[string]any{"interval": s.interval, "input_series": inputs, "alert_rule_test": looks, "promql_expr_test": expressions})
		}
	}
	text, err := yaml.Marshal(map[string]any{"rule_files": []string{"alerts.yml"}, "evaluation_interval": cmp.Or(s.every, "1m"), "tests": tests})
	require.NoError(t, err)
	file := filepath.Join(directory, "test.yml")
	require.NoError(t, os.WriteFile(file, text, 0o600))
	promtool(t, "test", "rules", file)
}

// expandAnnotations returns the annotations of a rule's alert that has this value and label.
func expandAnnotations(rule alertRule, value, label, labelValue string) map[string]string {
	templates := strings.NewReplacer("{{ $value }}", value, labelArgument(label), labelValue, "{{ $labels."+label+" }}", labelValue)
	annotations := map[string]string{}
	for key, text := range rule.Annotations {
		annotations[key] = templates.Replace(text)
	}
	return annotations
}

// queue adds a node's series about a queue of ladder.3x1s: all of its messages, and those that are
// ready.
func (s scraped) queue(node, queue, messages, ready string) {
	labels := fmt.Sprintf(`{job="rabbit",instance=%q,vhost="/",queue="ladder.3x1s.%s"}`, node, queue)
	s["rabbitmq_detailed_queue_messages"+labels] = messages
	s["rabbitmq_detailed_queue_messages_ready"+labels] = ready
	s["rabbitmq_detailed_queue_messages_unacked"+labels] = "0x1000"
}

// letters is a broker's counter of dead letters.
func letters(what, queueType, strategy string) string {
	return fmt.Sprintf(`rabbitmq_global_messages_dead_lettered_%s_total{job="rabbit",instance="a",queue_type="rabbit_%s_queue",dead_letter_strategy=%q}`, what, queueType, strategy)
}

// sample is promtool's notation for samples: a missing one, or a number with an increment and a
// count.
var sample = regexp.MustCompile(`^(?:_|stale|(\d+)(?:\+(\d+))?)(?:x(\d+))?$`)

// fail makes scrapes fail periodically. A failed scrape ends all series until the next one.
func (s scraped) fail(others, failed int) {
	for name, values := range s {
		var samples []string
		for value := range strings.FieldsSeq(values) {
			parts := sample.FindStringSubmatch(value)
			number, _ := strconv.Atoi(parts[1])
			step, _ := strconv.Atoi(parts[2])
			times, _ := strconv.Atoi(parts[3])
			if parts[1] != "" || parts[3] == "" {
				times++ // 1x2 is 1 1 1, but _x2 is _ _
			}
			for i := range min(times, 200) { // enough for all scenarios
				switch {
				case len(samples)%(others+failed) >= others:
					samples = append(samples, "stale")
				case parts[1] == "":
					none, _, _ := strings.Cut(value, "x")
					samples = append(samples, none)
				default:
					samples = append(samples, strconv.Itoa(number+i*step))
				}
			}
		}
		s[name] = strings.Join(samples, " ")
	}
}

// program is a series of package ladderotel for a program.
func program(metric, labels string) string {
	return fmt.Sprintf(`%s{job="shop",instance="p",ladder="ladder.3x1s",%s}`, metric, labels)
}

// read adds the series of some metrics at a URL, with constant values.
func (s scraped) read(t *testing.T, url, metrics, labels string) {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, http.NoBody)
	require.NoError(t, err)
	request.Close = true // no connection outlives the test
	response, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	text, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	require.Equal(t, http.StatusOK, response.StatusCode)
	for _, sample := range regexp.MustCompile(`(?m)^(`+metrics+`)\{(.*)\} ([0-9.]+)$`).FindAllStringSubmatch(string(text), -1) {
		s[fmt.Sprintf("%s{%s,%s}", sample[1], labels, sample[2])] = sample[3] + "x1000"
	}
}

// scrape adds a node's metrics of queues and dead letters. It reads the paths that the command's
// help shows.
func (s scraped) scrape(t *testing.T, endpoint, instance, url string) {
	t.Helper()
	paths := []string{"/metrics/per-object"}
	if endpoint == "detailed" {
		paths = []string{"/metrics", regexp.MustCompile(`/metrics/detailed\?\S+`).FindString(alertsCommand{}.Help())}
	}
	for _, path := range paths {
		s.read(t, url+path, `rabbitmq_\S*(?:queue|dead_lettered)_\w+`, fmt.Sprintf("job=%q,instance=%q", "rabbit", instance))
	}
}

// dashboardOf returns the dashboard that the command prints, and its text.
func dashboardOf(t *testing.T, arguments ...string) (d dashboard, text string) {
	t.Helper()
	r := command(t, append([]string{"dashboard"}, arguments...)...)
	require.Equal(t, 0, r.code, r.err)
	require.NoError(t, json.Unmarshal([]byte(r.out), &d))
	return d, r.out
}

// queriesOf returns the queries of a dashboard, with Grafana's variables replaced by times.
func queriesOf(d dashboard) (queries []string) {
	for _, p := range d.Panels {
		for _, target := range p.Targets {
			queries = append(queries, strings.NewReplacer("$__rate_interval", "5m", "$__range", "1h").Replace(target.Expr))
		}
	}
	return queries
}

// expressionsOf returns all queries of the rules and the dashboard. Both commands get these
// arguments.
func expressionsOf(t *testing.T, arguments ...string) []string {
	t.Helper()
	d, _ := dashboardOf(t, arguments...)
	expressions := queriesOf(d)
	_, rules := rulesOf(t, arguments...)
	for _, rule := range rules {
		expressions = append(expressions, rule.Expr)
	}
	return expressions
}

// dashboardArguments are the arguments for the dashboards to check.
var dashboardArguments = [][]string{
	{}, {"--queue-type", "classic", "--name", "mine"}, {"--levels", "39", "--unit", "1ms"}, {"--name", `a b.c"d`, "--url", "amqp://localhost/a%22b%5C"},
}
