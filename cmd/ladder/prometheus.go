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

// labelMatchersPattern is the syntax of label matchers between the braces of a selector.
var labelMatchersPattern = func() *regexp.Regexp {
	const matcher = `\s*[a-zA-Z_][a-zA-Z0-9_]*\s*(=|!=|=~|!~)\s*("([^"\\\n]|\\.)*"|'([^'\\\n]|\\.)*')\s*`
	return regexp.MustCompile("^" + matcher + "(," + matcher + ")*$")
}()

func (f *prometheusFlags) queries(flags *ladderFlags) (*queries, error) {
	l, err := flags.ladder()
	if err != nil {
		return nil, err
	}
	for flag, selector := range map[string]string{"--selector": f.Selector, "--program-selector": f.ProgramSelector} {
		if selector != "" && !labelMatchersPattern.MatchString(selector) {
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

func seriesSelector(metric, selector string, labels []string) string {
	if selector != "" {
		labels = append([]string{selector}, labels...)
	}
	return metric + "{" + strings.Join(labels, ",") + "}"
}

// brokerMetric selects a metric of RabbitMQ.
func (q *queries) brokerMetric(metric string, labels ...string) string {
	return seriesSelector(metric, q.selector, labels)
}

// programMetric selects a metric of package ladderotel. Its name is the one that OpenTelemetry gives it in
// Prometheus.
func (q *queries) programMetric(metric string, labels ...string) string {
	return seriesSelector(metric, q.programSelector, append([]string{fmt.Sprintf("ladder=%q", q.ladder)}, labels...))
}

// consumedMessages selects the handled messages with an outcome.
func (q *queries) consumedMessages(outcome ladder.Outcome) string {
	return q.programMetric("messaging_client_consumed_messages_total", fmt.Sprintf("ladder_outcome=%q", outcome))
}

// lastOverTime is the last value of each series within a time, so that a failed scrape changes
// nothing.
func lastOverTime(series, within string) string {
	return fmt.Sprintf("last_over_time(%s[%s])", series, within)
}

// increase is by how much counters have risen within a time. For series that existed when the time
// began, increase is enough. For the others there are two cases:
//   - The series is new, because a program creates it with the first failure of a kind. It has
//     risen from 0, which increase misses.
//   - Scrapes failed when the time began. The series continues from its value in the hour before.
//     In this case ladder_connections of the same program was missing, too.
func (q *queries) increase(counter, within string) string {
	const counterLabels = "error_type, ladder_held, ladder_level, ladder_outcome, le, messaging_destination_name, messaging_operation_name"
	now := lastOverTime(counter, within)
	return fmt.Sprintf("  %s - (\n    (last_over_time(%s[1h] offset %s) unless ignoring (%s) %s offset %s) <= %s\n    or 0 * %s\n  ) unless %s offset %s\n  or increase(%s[%s])\n",
		now, counter, within, counterLabels, q.programMetric("ladder_connections"), within, now, now, counter, within, counter, within)
}

// maxLatenessBucket is the upper bound of the last bucket of ladder.lateness. Above it, Prometheus cannot
// tell values apart.
const maxLatenessBucket = time.Hour

// queueMetric selects a metric of the queues whose names match a regular expression. After a queue's
// leader has moved, two nodes can report the queue for a while, so queries use the maximum.
func (q *queries) queueMetric(name, vhostLabel, queues string) string {
	return q.brokerMetric(q.prefix+name, fmt.Sprintf("%s=%q", vhostLabel, q.vhost), fmt.Sprintf("queue=~%q", queues))
}

func (q *queries) totalMessages(queues string) string {
	return q.queueMetric("queue_messages", "vhost", queues)
}

func (q *queries) readyMessages(queues string) string {
	return q.queueMetric("queue_messages_ready", "vhost", queues)
}

// pendingDeadLetters is the number of messages of a level that are due but not confirmed by the next queue. They
// are with the dead-letter worker, or wait for it. value is applied to each series.
func (q *queries) pendingDeadLetters(wrap func(series string) string) string {
	return fmt.Sprintf("max by (queue) (\n  %s\n  - %s\n  - %s\n)",
		wrap(q.totalMessages(q.levelsPattern(0))), wrap(q.readyMessages(q.levelsPattern(0))), wrap(q.queueMetric("queue_messages_unacked", "vhost", q.levelsPattern(0))))
}

// dueBytes is the size of the messages of a holding queue that are due but not confirmed by their
// destination. RabbitMQ exports no number that tells them from delayed messages, but it counts the
// size of delayed messages as ready. value is applied to each series.
func (q *queries) dueBytes(wrap func(series string) string) string {
	of := func(metric string) string { return wrap(q.queueMetric(metric, "vhost", q.holdingPattern())) }
	return fmt.Sprintf("max by (queue) (\n  %s\n  - %s\n  - %s\n)", of("queue_messages_bytes"), of("queue_messages_ready_bytes"), of("queue_messages_unacked_bytes"))
}

// supportsHoldingQueues tells whether the ladder can have holding queues.
func (q *queries) supportsHoldingQueues() bool { return len(q.ladder.HoldingQueues()) > 0 }

// holdingPattern matches the holding queues. It requires supportsHoldingQueues.
func (q *queries) holdingPattern() string { return anyOf(q.ladder.HoldingQueues()...) }

// waitingPattern matches all queues in which messages wait.
func (q *queries) waitingPattern() string {
	queues := q.levelsPattern(0)
	if q.supportsHoldingQueues() {
		queues += "|" + q.holdingPattern()
	}
	if q.supportsEntryQueues() {
		queues += "|" + q.entryPrefix() + ".+"
	}
	return queues
}

func (q *queries) supportsEntryQueues() bool { return q.ladder.EntryQueue("any") != "" }

func (q *queries) entryPrefix() string { return regexp.QuoteMeta(q.ladder.String() + entry.Infix) }

// entryBacklog is the number of messages in front of each queue. The label queue has that queue's
// name, or its entry's if that has only a hash. value is applied to each series.
func (q *queries) entryBacklog(wrap func(series string) string) string {
	return fmt.Sprintf(`max by (queue) (label_replace(%s, "queue", "$1", "queue", %q))`,
		wrap(q.totalMessages(q.entryPrefix()+".+")), q.entryPrefix()+`\.(.+)`)
}

// levelsPattern matches the queues of a level and of all higher ones.
func (q *queries) levelsPattern(from int) string {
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
