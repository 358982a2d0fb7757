package main

import (
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
)

// prometheusFlags describe the metrics in Prometheus, for commands that print queries.
type prometheusFlags struct {
	Endpoint        string `help:"The path from which Prometheus scrapes RabbitMQ's metrics of queues: /metrics/detailed or /metrics/per-object." enum:"detailed,per-object" default:"detailed"`
	Selector        string `help:"Label matchers that select the metrics of this broker. Only needed if Prometheus scrapes several brokers." placeholder:"NAME=\"VALUE\",..."`
	ProgramSelector string `help:"Label matchers that select the metrics of the programs that use this ladder. Only needed if other programs use a ladder of the same name." placeholder:"NAME=\"VALUE\",..."`
}

// matchers is the syntax of label matchers between the braces of a selector.
var matchers = func() *regexp.Regexp {
	const matcher = `\s*[a-zA-Z_][a-zA-Z0-9_]*\s*(=|!=|=~|!~)\s*("([^"\\\n]|\\.)*"|'([^'\\\n]|\\.)*')\s*`
	return regexp.MustCompile("^" + matcher + "(," + matcher + ")*$")
}()

func (f *prometheusFlags) queries(flags *ladderFlags) (*queries, error) {
	l, err := flags.ladder()
	if err != nil {
		return nil, err
	}
	for flag, selector := range map[string]string{"--selector": f.Selector, "--program-selector": f.ProgramSelector} {
		if selector != "" && !matchers.MatchString(selector) {
			return nil, fmt.Errorf(`%w: %s %s: must be label matchers such as job="rabbitmq", with commas between them`, errUsage, flag, selector)
		}
	}
	vhost, err := flags.vhost()
	if err != nil {
		return nil, err
	}
	q := &queries{ladder: l, vhost: vhost, prefix: "rabbitmq_detailed_", selector: f.Selector, programSelector: f.ProgramSelector}
	if f.Endpoint == "per-object" {
		q.prefix = "rabbitmq_"
	}
	return q, nil
}

// queries writes Prometheus queries about a ladder.
type queries struct {
	ladder          *ladder.Ladder
	vhost           string
	prefix          string // of the names of RabbitMQ's metrics of queues
	selector        string // label matchers for RabbitMQ's metrics; can be empty
	programSelector string // label matchers for metrics of package ladderotel; can be empty
}

func selecting(metric, selector string, labels []string) string {
	if selector != "" {
		labels = append([]string{selector}, labels...)
	}
	return metric + "{" + strings.Join(labels, ",") + "}"
}

// series selects a metric of RabbitMQ.
func (q *queries) series(metric string, labels ...string) string {
	return selecting(metric, q.selector, labels)
}

// ours selects a metric of package ladderotel. Its name is the one that OpenTelemetry gives it in
// Prometheus.
func (q *queries) ours(metric string, labels ...string) string {
	return selecting(metric, q.programSelector, append([]string{fmt.Sprintf("ladder=%q", q.ladder)}, labels...))
}

// consumed selects the handled messages with an outcome.
func (q *queries) consumed(outcome ladder.Outcome) string {
	return q.ours("messaging_client_consumed_messages_total", fmt.Sprintf("ladder_outcome=%q", outcome))
}

// lastKnown is the last value of each series within a time, so that a failed scrape changes
// nothing.
func lastKnown(series, within string) string {
	return fmt.Sprintf("last_over_time(%s[%s])", series, within)
}

// counted is by how much counters have risen within a time. For series that existed when the time
// began, increase is enough. For the others there are two cases:
//   - The series is new, because a program creates it with the first failure of a kind. It has
//     risen from 0, which increase misses.
//   - Scrapes failed when the time began. The series continues from its value in the hour before.
//     In this case ladder_connections of the same program was missing, too.
func (q *queries) counted(counter, within string) string {
	const own = "error_type, ladder_held, ladder_level, ladder_outcome, le, messaging_destination_name, messaging_operation_name"
	now := lastKnown(counter, within)
	return fmt.Sprintf("  %s - (\n    (last_over_time(%s[1h] offset %s) unless ignoring (%s) %s offset %s) <= %s\n    or 0 * %s\n  ) unless %s offset %s\n  or increase(%s[%s])\n",
		now, counter, within, own, q.ours("ladder_connections"), within, now, now, counter, within, counter, within)
}

// lastBucket is the upper bound of the last bucket of ladder.lateness. Above it, Prometheus cannot
// tell values apart.
const lastBucket = time.Hour

// metric selects a metric of the queues whose names match a regular expression. After a queue's
// leader has moved, two nodes can report the queue for a while, so queries use the maximum.
func (q *queries) metric(name, vhostLabel, queues string) string {
	return q.series(q.prefix+name, fmt.Sprintf("%s=%q", vhostLabel, q.vhost), fmt.Sprintf("queue=~%q", queues))
}

func (q *queries) messages(queues string) string {
	return q.metric("queue_messages", "vhost", queues)
}

func (q *queries) ready(queues string) string {
	return q.metric("queue_messages_ready", "vhost", queues)
}

// held is the number of messages of a level that are due but not confirmed by the next queue. They
// are with the dead-letter worker, or wait for it. value is applied to each series.
func (q *queries) held(value func(series string) string) string {
	return fmt.Sprintf("max by (queue) (\n  %s\n  - %s\n  - %s\n)",
		value(q.messages(q.levels(0))), value(q.ready(q.levels(0))), value(q.metric("queue_messages_unacked", "vhost", q.levels(0))))
}

// dueBytes is the size of the messages of a holding queue that are due but not confirmed by their
// destination. RabbitMQ exports no number that tells them from delayed messages, but it counts the
// size of delayed messages as ready. value is applied to each series.
func (q *queries) dueBytes(value func(series string) string) string {
	of := func(metric string) string { return value(q.metric(metric, "vhost", q.holding())) }
	return fmt.Sprintf("max by (queue) (\n  %s\n  - %s\n  - %s\n)", of("queue_messages_bytes"), of("queue_messages_ready_bytes"), of("queue_messages_unacked_bytes"))
}

// canHold tells whether the ladder can have holding queues.
func (q *queries) canHold() bool { return len(q.ladder.HoldingQueues()) > 0 }

// holding matches the holding queues. It requires canHold.
func (q *queries) holding() string { return anyOf(q.ladder.HoldingQueues()...) }

// waiting matches all queues in which messages wait.
func (q *queries) waiting() string {
	queues := q.levels(0)
	if q.canHold() {
		queues += "|" + q.holding()
	}
	if q.hasEntries() {
		queues += "|" + q.entryPrefix() + ".+"
	}
	return queues
}

func (q *queries) hasEntries() bool { return q.ladder.EntryQueue("any") != "" }

func (q *queries) entryPrefix() string { return regexp.QuoteMeta(q.ladder.String() + entry.Infix) }

// inEntries is the number of messages in front of each queue. The label queue has that queue's
// name, or its entry's if that has only a hash. value is applied to each series.
func (q *queries) inEntries(value func(series string) string) string {
	return fmt.Sprintf(`max by (queue) (label_replace(%s, "queue", "$1", "queue", %q))`,
		value(q.messages(q.entryPrefix()+".+")), q.entryPrefix()+`\.(.+)`)
}

// levels matches the queues of a level and of all higher ones.
func (q *queries) levels(from int) string {
	var names []string
	for k := from; k < q.ladder.Config().Levels; k++ {
		names = append(names, q.ladder.Level(k))
	}
	return anyOf(names...)
}

// anyOf returns a regular expression that matches these names. It cuts their common prefix
// bytewise, which is safe because names of one ladder differ only in ASCII.
func anyOf(names ...string) string {
	common := names[0]
	for _, name := range names {
		for !strings.HasPrefix(name, common) {
			common = common[:len(common)-1]
		}
	}
	if len(names) == 1 {
		return regexp.QuoteMeta(common)
	}
	rest := make([]string, len(names))
	for i, name := range names {
		rest[i] = regexp.QuoteMeta(name[len(common):])
	}
	return regexp.QuoteMeta(common) + "(" + strings.Join(rest, "|") + ")"
}
