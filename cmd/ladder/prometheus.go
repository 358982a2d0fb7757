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

// labelMatchersPattern matches the text between the braces of a PromQL selector.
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
	q := &queries{
		ladder:          l,
		vhost:           vhost,
		prefix:          "rabbitmq_detailed_",
		selector:        f.Selector,
		programSelector: f.ProgramSelector,
	}
	if f.Endpoint == "per-object" {
		q.prefix = "rabbitmq_"
	}
	return q, nil
}

// queries builds PromQL expressions about a ladder.
type queries struct {
	ladder          *ladder.Ladder
	vhost           string
	prefix          string // the name prefix of RabbitMQ's per-queue metrics
	selector        string // label matchers for RabbitMQ's metrics; can be empty
	programSelector string // label matchers for metrics of package ladderotel; can be empty
}

func seriesSelector(metric, selector string, labels []string) string {
	if selector != "" {
		labels = append([]string{selector}, labels...)
	}
	return metric + "{" + strings.Join(labels, ",") + "}"
}

func (q *queries) brokerMetric(metric string, labels ...string) string {
	return seriesSelector(metric, q.selector, labels)
}

// programMetric selects a metric that programs export through package ladderotel. metric is the
// name in Prometheus, not the name in OpenTelemetry.
func (q *queries) programMetric(metric string, labels ...string) string {
	return seriesSelector(metric, q.programSelector, append([]string{fmt.Sprintf("ladder=%q", q.ladder)}, labels...))
}

func (q *queries) consumedMessages(outcome ladder.Outcome) string {
	return q.programMetric("messaging_client_consumed_messages_total", fmt.Sprintf("ladder_outcome=%q", outcome))
}

// lastOverTime selects the last value of each series within a period, which bridges failed scrapes.
func lastOverTime(series, within string) string {
	return fmt.Sprintf("last_over_time(%s[%s])", series, within)
}

// increase computes how much counters have risen within a period. PromQL's increase() is correct
// only for series that had a value at the start of the period, so two cases need more work.
//
// A new series counts from 0, because a series appears only with the first event that it counts.
//
// If scrapes were failing at the start of the period, a series counts from its last value in the
// hour before. The sign of failing scrapes is that the metric ladder_connections was missing too.
func (q *queries) increase(counter, within string) string {
	const counterLabels = "error_type, ladder_held, ladder_level, ladder_outcome, le, messaging_destination_name, messaging_operation_name"
	now := lastOverTime(counter, within)
	return fmt.Sprintf("  %s - (\n    (last_over_time(%s[1h] offset %s) unless ignoring (%s) %s offset %s) <= %s\n    or 0 * %s\n  ) unless %s offset %s\n  or increase(%s[%s])\n",
		now, counter, within, counterLabels, q.programMetric("ladder_connections"), within, now, now, counter, within, counter, within)
}

// maxLatenessBucket is the upper bound of the last bucket of the histogram ladder.lateness.
// Prometheus cannot distinguish larger values.
const maxLatenessBucket = time.Hour

// queueMetric selects a metric of the queues whose names match a regular expression. After a
// queue's leader has moved, two nodes can report the queue for a while, so callers use the maximum.
func (q *queries) queueMetric(name, vhostLabel, queues string) string {
	return q.brokerMetric(q.prefix+name, fmt.Sprintf("%s=%q", vhostLabel, q.vhost), fmt.Sprintf("queue=~%q", queues))
}

func (q *queries) totalMessages(queues string) string {
	return q.queueMetric("queue_messages", "vhost", queues)
}

func (q *queries) readyMessages(queues string) string {
	return q.queueMetric("queue_messages_ready", "vhost", queues)
}

// pendingDeadLetters counts, for each level queue, the expired messages that the next queue has not
// confirmed. RabbitMQ includes them in the total, but neither as ready nor as unacknowledged. The
// wrap function is applied to each series selector.
func (q *queries) pendingDeadLetters(wrap func(series string) string) string {
	levels := q.levelsPattern(0)
	total := wrap(q.totalMessages(levels))
	ready := wrap(q.readyMessages(levels))
	unacked := wrap(q.queueMetric("queue_messages_unacked", "vhost", levels))
	return fmt.Sprintf("max by (queue) (\n  %s\n  - %s\n  - %s\n)", total, ready, unacked)
}

// dueBytes is like pendingDeadLetters, but for holding queues and in bytes. With message counts,
// the subtraction would leave both the due messages and those that are still delayed. With bytes it
// leaves only the due ones, because RabbitMQ counts the bytes of delayed messages as ready.
func (q *queries) dueBytes(wrap func(series string) string) string {
	of := func(metric string) string { return wrap(q.queueMetric(metric, "vhost", q.holdingPattern())) }
	return fmt.Sprintf("max by (queue) (\n  %s\n  - %s\n  - %s\n)", of("queue_messages_bytes"), of("queue_messages_ready_bytes"), of("queue_messages_unacked_bytes"))
}

// supportsHoldingQueues reports whether the ladder can have holding queues, in which a message
// waits for its whole delay on RabbitMQ 4.4.
func (q *queries) supportsHoldingQueues() bool { return len(q.ladder.HoldingQueues()) > 0 }

// holdingPattern matches the names of the holding queues. It panics if the ladder supports none.
func (q *queries) holdingPattern() string { return anyOf(q.ladder.HoldingQueues()...) }

// waitingPattern matches the names of all queues in which messages wait for delivery.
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

// supportsEntryQueues reports whether the ladder can have entry queues, which buffer due messages
// in front of a consumer's queue.
func (q *queries) supportsEntryQueues() bool { return q.ladder.EntryQueue("any") != "" }

func (q *queries) entryPrefix() string { return regexp.QuoteMeta(q.ladder.String() + entry.Infix) }

// entryBacklog counts the messages in each entry queue. It sets the label "queue" to the name of
// the consumer's queue, which it takes from the entry queue's name. An entry queue that is named
// with a hash instead keeps its label, and that of an exchange gets a label such as "exchange
// events". The wrap function is applied to the series selector.
func (q *queries) entryBacklog(wrap func(series string) string) string {
	total := wrap(q.totalMessages(q.entryPrefix() + ".+"))
	queuePattern := q.entryPrefix() + `\.(.+)`
	exchangePattern := regexp.QuoteMeta(q.ladder.String()+entry.ExchangeInfix) + "(.+)"
	return fmt.Sprintf(`max by (queue) (label_replace(label_replace(%s, "queue", "$1", "queue", %q), "queue", "exchange $1", "queue", %q))`,
		total, queuePattern, exchangePattern)
}

// levelsPattern matches the names of the level queues, from the given level upwards.
func (q *queries) levelsPattern(from int) string {
	var names []string
	for k := from; k < q.ladder.Config().Levels; k++ {
		names = append(names, q.ladder.Level(k))
	}
	return anyOf(names...)
}

// anyOf returns a regular expression that matches these names, with their common prefix factored
// out. The prefix never ends inside a UTF-8 character, because the names differ only in ASCII.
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
