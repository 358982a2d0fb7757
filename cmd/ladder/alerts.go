package main

import (
	"fmt"
	"maps"
	"regexp"
	"strings"
	"time"

	"go.yaml.in/yaml/v4"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/text/commandline"
)

type alertsCommand struct {
	prometheusFlags

	Allowance duration          `help:"How much longer than expected a message may stay in a level before an alert fires. Less than 5m counts as 5m." default:"5m"`
	Late      duration          `help:"How late a message may be handled, which must be less than 1h. An alert fires if more than one message in a hundred is later than that. The threshold is exact only for 1s, 5s, 10s, 30s, 1m, 5m and 15m." default:"1m"`
	Label     map[string]string `help:"A label for all alerts, as NAME=VALUE." placeholder:"NAME=VALUE"`
}

func (alertsCommand) Help() string {
	return `The rules are for the virtual host of --url; the command does not connect to it. Check them with promtool, and load them through
rule_files in Prometheus's configuration. For the virtual host /, Prometheus must scrape these paths of each node, at least every two
minutes:

  /metrics
  /metrics/detailed?vhost=%2F&family=queue_coarse_metrics&family=queue_exchange_metrics&family=channel_queue_exchange_metrics&family=queue_metrics

RabbitMQ 4 does not need channel_queue_exchange_metrics. RabbitMQ 3 has that family instead of queue_exchange_metrics, because
it counts published messages only by channel. The family queue_metrics is for the holding queues of RabbitMQ 4.4.
With --endpoint per-object, /metrics/per-object is enough.

Some rules use the metrics of package ladderotel from your programs. They do nothing without these metrics.

Examples:
  ladder alerts --url amqp://host/shop --label team=shop > ladder-alerts.yml && promtool check rules ladder-alerts.yml
  ladder alerts --selector 'job="rabbitmq",cluster="eu"' --program-selector 'cluster="eu"' --label cluster=eu`
}

func (c *alertsCommand) Run(flags *ladderFlags, stdio streams) error {
	q, err := c.queries(flags)
	if err != nil {
		return err
	}
	if c.Allowance < 0 {
		return fmt.Errorf("%w: --allowance %s: must be positive", errUsage, c.Allowance)
	}
	if c.Late <= 0 || time.Duration(c.Late) >= maxLatenessBucket {
		return fmt.Errorf("%w: --late %s: must be positive and less than %s", errUsage, c.Late, formatDuration(maxLatenessBucket))
	}
	rules := alertRules{queries: q, allowance: time.Duration(c.Allowance), maxLateness: time.Duration(c.Late), labels: c.Label}
	if flags.wantsJSON() {
		return writeJSON(stdio.out, rules.buildFile())
	}
	text, err := yaml.Dump(rules.buildFile(), yaml.WithV3Defaults(), yaml.WithIndent(2), yaml.WithLineWidth(-1))
	if err != nil {
		return err
	}
	_, err = stdio.out.Write(text)
	return err
}

// A ruleFile is the content of a Prometheus rule file.
type ruleFile struct {
	Groups []ruleGroup `json:"groups" yaml:"groups"`
}

type ruleGroup struct {
	Name  string      `json:"name" yaml:"name"`
	Rules []alertRule `json:"rules" yaml:"rules"`
}

type alertRule struct {
	Alert       string            `json:"alert" yaml:"alert"`
	Expr        string            `json:"expr" yaml:"expr"`
	For         string            `json:"for" yaml:"for"`
	Labels      map[string]string `json:"labels" yaml:"labels"`
	Annotations map[string]string `json:"annotations" yaml:"annotations"`
}

// alertRules builds the alerting rules of a ladder. A ladder delays a message by dead-lettering it
// through queues with fixed TTLs, called levels. A method named xRule returns one rule.
type alertRules struct {
	*queries
	// allowance is how long a message may stay in a level beyond the level's TTL.
	allowance, maxLateness time.Duration
	labels                 map[string]string
}

func (r *alertRules) buildFile() ruleFile {
	var rules []alertRule
	for k := range r.ladder.Config().Levels {
		rules = append(rules, r.levelStalledRule(k))
	}
	rules = append(rules, r.queueMissingRule(), r.parkingNotEmptyRule(), r.failedNotEmptyRule(), r.backlogNotFallingRule())
	if r.ladder.StoppedQueue() != "" {
		rules = append(rules, r.stoppedNotEmptyRule())
	}
	if r.ladder.Config().QueueType == ladder.Quorum {
		rules = append(rules, r.levelBlockedRule(), r.deadLettersStuckRule(), r.atMostOnceRule())
	}
	if r.supportsEntryQueues() {
		rules = append(rules, r.entryStuckRule())
	}
	if r.supportsHoldingQueues() {
		rules = append(rules, r.holdingBlockedRule(), r.holdingStuckRule(), r.holdingMissingRule())
	}
	rules = append(rules,
		r.publishFailsRule(),
		r.messagesFailRule(),
		r.holdsBackRule(),
		r.lateRule(),
		r.findingRule(),
		r.inspectionFailsRule(),
		r.timersOverdueRule(),
		r.timersUnsendableRule(),
		r.schedulesPausedRule(),
		r.runsSkippedRule(),
		r.notesDroppedRule(),
	)
	return ruleFile{[]ruleGroup{{Name: r.ladder.String(), Rules: rules}}}
}

func (r *alertRules) newRule(name, severity, wait, expr, summary, description string) alertRule {
	labels := map[string]string{"severity": severity, "ladder": escapeTemplate(r.ladder.String()), "vhost": escapeTemplate(r.vhost)}
	maps.Copy(labels, r.labels)
	const command = "`ladder "
	description = strings.ReplaceAll(description, command, escapeTemplate(commandline.Complete(command, r.ladder)))
	return alertRule{
		Alert:       name,
		Expr:        expr,
		For:         wait,
		Labels:      labels,
		Annotations: map[string]string{"summary": summary, "description": description},
	}
}

// labelArgument returns a template that writes a label as the last argument of a shell command.
func labelArgument(label string) string {
	return fmt.Sprintf(`{{ if match "^\\w[\\w./:-]*$" %[1]s }}{{ %[1]s }}{{ else }}-- '{{ reReplaceAll "'" "'\\''" %[1]s }}'{{ end }}`, "$labels."+label)
}

// escapeTemplate escapes a name for Prometheus, which expands templates in labels and annotations.
func escapeTemplate(name string) string { return strings.ReplaceAll(name, "{{", `{{"{{"}}`) }

// lookbackWindow is how far back the rules look for a change: five samples, at one scrape a minute.
// Rules that must wait longer use Prometheus's "for" clause instead of a longer window. The "for"
// period keeps running when Prometheus restarts, and also when a queue's leader moves to another
// node, which starts a new series.
const lookbackWindow = 5 * time.Minute

// lastInWindow selects the last value of each series in the lookback window. With a plain selector,
// each failed scrape would restart the "for" period of an alert.
func lastInWindow(series string) string { return lastOverTime(series, promDuration(lookbackWindow)) }

// levelStalledRule fires if messages wait too long in level k. Metrics don't show a message's age,
// so the rule works only while no new messages arrive. That is, no program publishes to this level
// or a higher one, and no higher level passes messages on.
func (r *alertRules) levelStalledRule(k int) alertRule {
	above := r.levelsPattern(k)
	conditions := []string{
		fmt.Sprintf("max by (queue) (%s) > 0", lastInWindow(r.readyMessages(anyOf(r.ladder.Level(k))))),
		fmt.Sprintf("count(changes(%s[%s]) > 0)", r.readyMessages(above), promDuration(lookbackWindow)),
	}
	for _, published := range []string{
		r.queueMetric("queue_exchange_messages_published_total", "vhost", above), // RabbitMQ 4 and later
		r.queueMetric("queue_messages_published_total", "queue_vhost", above),    // counts only open channels
	} {
		// Compare each counter with its value one window earlier. PromQL's increase() would miss
		// the first publishes of a counter that has just appeared.
		now := lastInWindow(published)
		within := promDuration(lookbackWindow)
		conditions = append(conditions, fmt.Sprintf("count(%s unless %s == last_over_time(%s[%s] offset %s))", now, now, published, within, within))
	}
	expr := strings.Join(conditions, "\nunless on () ")
	wait := r.ladder.Config().Unit << k
	firesAfter := wait + max(r.allowance, lookbackWindow)
	level := escapeTemplate(r.ladder.Level(k))
	rule := r.newRule("LadderLevelNotFalling", "critical", promDuration(firesAfter), expr,
		"Messages do not leave "+level,
		fmt.Sprintf("%s has had {{ $value }} messages for longer than its wait of %s, and none has arrived or left. Run `ladder inspect`.", level, formatDuration(wait)))
	rule.Labels["queue"] = level // otherwise promtool reports the rules of the levels as duplicates
	return rule
}

// queueMissingRule fires if RabbitMQ does not report all of the ladder's queues, because some are
// deleted or have no leader.
func (r *alertRules) queueMissingRule() alertRule {
	var queues []string
	for _, q := range r.ladder.Topology().Queues {
		queues = append(queues, q.Name)
	}
	want := len(queues)
	expr := fmt.Sprintf("(count(count by (queue) (%s)) or vector(0)) < %d", r.readyMessages(anyOf(queues...)), want)
	return r.newRule("LadderQueueMissing", "critical", "5m", expr, escapeTemplate(r.ladder.String())+" is incomplete",
		fmt.Sprintf("RabbitMQ reports {{ $value }} of its %d queues. The others are deleted or have no majority, or Prometheus does not scrape them. Run `ladder inspect`.", want))
}

// notEmptyWait is how long a failed or parking queue must have ready messages before its alert
// fires.
const notEmptyWait = time.Minute

// notEmpty selects the length of each queue that has ready messages. The length includes
// unacknowledged messages.
//
// A reader, such as a search, can hold all messages unacknowledged, which must not resolve an
// alert. But a consumer that keeps up with the queue holds messages too, which must not fire one.
// So a queue without ready messages is selected only if, within the lookback window, it had ready
// messages for all of notEmptyWait. Unlike keep_firing_for, which needs Prometheus 2.42, this
// resolves an alert as soon as the queue is empty.
func (r *alertRules) notEmpty(queues string) string {
	const step = "5s" // of the subquery; RabbitMQ updates its numbers this often
	ready := r.readyMessages(queues)
	window := promDuration(lookbackWindow)
	wait := promDuration(notEmptyWait)
	length := fmt.Sprintf("max by (queue) (%s)", lastInWindow(r.totalMessages(queues)))
	isReady := lastInWindow(ready) + " > 0"
	wasReady := fmt.Sprintf("last_over_time(%s[%s] offset %s) > 0", ready, window, wait)
	wasTaken := fmt.Sprintf("min_over_time(%s[%s]) == 0", ready, wait)
	stayedReady := fmt.Sprintf("%s\n    and %s\n    unless %s", isReady, wasReady, wasTaken)
	return fmt.Sprintf("%s > 0\nand on (queue) (\n  %s\n  or max_over_time((\n    %s\n  )[%s:%s])\n)", length, isReady, stayedReady, window, step)
}

func (r *alertRules) parkingNotEmptyRule() alertRule {
	expr := r.notEmpty(anyOf(r.ladder.ParkingQueue()))
	return r.newRule("LadderParkingNotEmpty", "warning", promDuration(notEmptyWait), expr, escapeTemplate(r.ladder.String())+" has parked messages",
		"No queue is bound to the destinations of {{ $value }} messages. Run `ladder parking list` to see them.")
}

// failedNotEmptyRule covers every queue in the virtual host that is named QUEUE.failed. It omits
// the entry queue and the sink of an exchange with such a name.
func (r *alertRules) failedNotEmptyRule() alertRule {
	failed := ".+" + regexp.QuoteMeta(ladder.FailedQueue(""))
	ours := ".+" + anyOf(entry.ExchangeInfix, entry.Names{}.Sink()) + ".+"
	expr := fmt.Sprintf("%s\nunless on (queue) %s", r.notEmpty(failed), lastInWindow(r.readyMessages(ours)))
	return r.newRule("LadderFailedNotEmpty", "warning", promDuration(notEmptyWait), expr, "{{ $labels.queue }} has messages",
		"{{ $value }} messages ran out of attempts, were too old or failed for good. Run `ladder failed list "+labelArgument("queue")+"` to see why.")
}

// backlogNotFallingRule fires if a consumer's queue has had ready messages for 15 minutes (a window
// and the "for" period), and has not become shorter. The length includes unacknowledged messages,
// because taking and requeuing them is no progress. A consumer's queue is one that has a failed
// queue or an entry queue. The label "helper" keeps the series of these two apart.
func (r *alertRules) backlogNotFallingRule() alertRule {
	helpers := "(.+)" + regexp.QuoteMeta(ladder.FailedQueue("")) + "|" + r.entryPrefix() + `\.(.+)`
	expr := fmt.Sprintf(`max by (queue) (last_over_time(%[1]s[%[2]s])) > 0
and on (queue) last_over_time(%[1]s[%[2]s] offset %[2]s) > 0
and on (queue) label_replace(label_replace(%[3]s, "helper", "$1", "queue", "(.+)"), "queue", "$1$2", "queue", %[4]q)
unless on (queue) resets(%[5]s[%[2]s]) > 0`,
		r.readyMessages(".+"), promDuration(lookbackWindow), lastInWindow(r.readyMessages(helpers)), helpers, r.totalMessages(".+"))
	return r.newRule("LadderBacklogNotFalling", "warning", "10m", expr, "The backlog of {{ $labels.queue }} does not fall",
		"{{ $value }} messages wait. The consumers are gone, hang, hold back, are paused or are too slow. Run `ladder status "+labelArgument("queue")+"`, and read their log.")
}

func (r *alertRules) stoppedNotEmptyRule() alertRule {
	expr := fmt.Sprintf("max by (queue) (%s) > 0", lastInWindow(r.totalMessages(anyOf(r.ladder.StoppedQueue()))))
	return r.newRule("LadderStoppedNotEmpty", "warning", "1d", expr, escapeTemplate(r.ladder.String())+" has had stopped messages for a day",
		"{{ $value }} messages stay stopped until you replay or drop them. Run `ladder stopped list` to see them.")
}

// levelBlockedRule fires if a level's dead-letter worker has reached its prefetch limit and the
// level never gets shorter. The second condition excludes healthy but busy levels, whose worker can
// also be at its limit at every scrape.
func (r *alertRules) levelBlockedRule() alertRule {
	expr := fmt.Sprintf("%s >= %d\nunless on (queue) max by (queue) (resets(%s[%s])) > 0", r.pendingDeadLetters(lastInWindow), deadLetterPrefetch, r.totalMessages(r.levelsPattern(0)), promDuration(lookbackWindow))
	return r.newRule("LadderLevelBlocked", "critical", "5m", expr, "{{ $labels.queue }} stands still",
		"{{ $value }} messages of {{ $labels.queue }} are due, but the next queue confirms none. No message leaves this level, whatever its destination. Run `ladder inspect`: dead-letters-stuck names the suspected queues and the way out.")
}

// deadLetterPrefetch is how many unconfirmed messages a dead-letter worker can have: RabbitMQ's
// dead_letter_worker_consumer_prefetch.
const deadLetterPrefetch = 32

// deadLettersStuckRule fires if some of a level's dead letters stay unconfirmed by the next queue.
// A busy level always has unconfirmed dead letters, so the rule tolerates as many as the broker
// confirms in one second. A level that stays above this threshold either needs over a second for
// each message, or has messages that never leave.
func (r *alertRules) deadLettersStuckRule() alertRule {
	expr := r.backlogOverOneSecond(r.pendingDeadLetters(lastInWindow))
	return r.newRule("LadderDeadLettersStuck", "warning", "10m", expr, "Messages of {{ $labels.queue }} are due and do not leave",
		"{{ $value }} messages of {{ $labels.queue }} are due, but the next queue has not confirmed them. Run `ladder inspect` and look for dead-letters-stuck.")
}

// backlogOverOneSecond selects the queues whose backlog exceeds the number of dead letters that the
// whole broker confirms per second.
func (r *alertRules) backlogOverOneSecond(backlog string) string {
	confirmed := r.brokerMetric("rabbitmq_global_messages_dead_lettered_confirmed_total", `queue_type="rabbit_quorum_queue"`, `dead_letter_strategy="at_least_once"`)
	return fmt.Sprintf("%s > scalar(sum(rate(%s[%s])) or vector(0))", backlog, confirmed, promDuration(lookbackWindow))
}

// entryStuckRule fires if messages pile up in an entry queue, which buffers due messages in front
// of a consumer's queue. Messages pile up when the consumer's queue rejects them all, or accepts
// only a few each time RabbitMQ retries.
func (r *alertRules) entryStuckRule() alertRule {
	backlog := r.entryBacklog(lastInWindow)
	return r.newRule("LadderEntryStuck", "critical", "5m", neverFalls(backlog)+"\nor "+r.backlogOverOneSecond(backlog), "{{ $labels.queue }} does not take its messages",
		"{{ $value }} due messages wait in front of {{ $labels.queue }}. This began at least 5 minutes before the alert. Raise its length limit until all fit, or start its nodes. "+
			"RabbitMQ retries after three to six minutes. `ladder inspect` prints a command that retries at once. For an exchange, it also names the queues that refuse messages.")
}

// neverFalls selects the queues for which an expression is positive and did not fall in the window.
func neverFalls(expr string) string {
	return fmt.Sprintf("%s > 0\nunless resets((%s)[%s:15s]) > 0", expr, expr, promDuration(lookbackWindow))
}

// holdingBlockedRule fires if the number of ready messages in a holding queue never falls. In a
// healthy queue, even a busy one, the number falls now and then. Holding queues are an alternative
// to the levels on RabbitMQ 4.4: a message waits in a single holding queue for its whole delay.
func (r *alertRules) holdingBlockedRule() alertRule {
	expr := neverFalls(fmt.Sprintf("max by (queue) (%s)", lastInWindow(r.readyMessages(r.holdingPattern()))))
	return r.newRule("LadderHoldingBlocked", "critical", "5m", expr, "{{ $labels.queue }} stands still",
		"{{ $value }} messages of {{ $labels.queue }} wait for the first one to expire. A clock is wrong, or a publish stalled. Run `ladder realign`.")
}

// holdingStuckRule fires if a holding queue has due messages that the next queue does not confirm.
func (r *alertRules) holdingStuckRule() alertRule {
	return r.newRule("LadderHoldingStuck", "critical", "5m", neverFalls(r.dueBytes(lastInWindow)), "Messages of {{ $labels.queue }} are due and do not leave",
		"{{ $value }} bytes of messages are due, but the next queue has not confirmed them. Run `ladder inspect` and look for dead-letters-stuck.")
}

// holdingMissingRule fires if only some of the holding queues exist. A healthy ladder has all of
// them, or none. A publisher that meets a limit of queues can also leave only the first few, and
// uses the levels. So the rule needs the last queue to have existed within a day.
func (r *alertRules) holdingMissingRule() alertRule {
	queues := r.ladder.HoldingQueues()
	want := len(queues)
	expr := fmt.Sprintf("count(count by (queue) (%s)) < %d\nand count(last_over_time(%s[1d]))",
		lastInWindow(r.readyMessages(r.holdingPattern())), want, r.readyMessages(anyOf(queues[want-1])))
	return r.newRule("LadderHoldingMissing", "critical", "5m", expr, escapeTemplate(r.ladder.String())+" lacks holding queues",
		fmt.Sprintf("RabbitMQ reports {{ $value }} of its %d holding queues. The others have no majority, or were deleted with their messages. Run `ladder inspect`.", want))
}

// atMostOnceRule fires if the levels seem to have lost at-least-once dead-lettering. RabbitMQ counts
// dead letters only for the whole broker, and some queues dead-letter at most once on purpose: the
// shared entry queue, a canary's entry queue, and the manual's forwarding queues. A delayed message
// has passed an at-least-once queue before, so the rule compares the two counters.
//
// Shared entry queues and forwarding queues also get messages without a delay. While one exists,
// the rule therefore needs more evidence: a level got shorter, but nothing expired at least once.
func (r *alertRules) atMostOnceRule() alertRule {
	expired := func(strategy string) string {
		return fmt.Sprintf("(sum(increase(%s[10m])) or vector(0))", r.brokerMetric("rabbitmq_global_messages_dead_lettered_expired_total",
			`queue_type="rabbit_quorum_queue"`, fmt.Sprintf("dead_letter_strategy=%q", strategy)))
	}
	atLeastOnce := expired("at_least_once")
	levelsFell := fmt.Sprintf("resets(%s[%s]) > 0", r.totalMessages(r.levelsPattern(0)), promDuration(lookbackWindow))
	sharedOrForwarding := r.totalMessages(".+" + anyOf(entry.SharedInfix, ".forward"))
	expr := fmt.Sprintf("%s > 2 * %s\nunless on () (%s\n  unless on () (%s and on () %s == 0))",
		expired("at_most_once"), atLeastOnce, lastInWindow(sharedOrForwarding), levelsFell, atLeastOnce)
	return r.newRule("LadderAtMostOnce", "warning", "5m", expr, "Messages expire in quorum queues without at-least-once dead-lettering",
		"The queue may not belong to the ladder. If it does, a policy has turned at-least-once dead-lettering off. Run `ladder inspect`.")
}

func (r *alertRules) publishFailsRule() alertRule {
	failed := r.programMetric("messaging_client_sent_messages_total", `error_type!=""`)
	expr := fmt.Sprintf("sum by (error_type) (\n%s) > 0", r.increase(failed, promDuration(lookbackWindow)))
	return r.newRule("LadderPublishFails", "warning", "1m", expr, "Publishes to "+escapeTemplate(r.ladder.String())+" fail: {{ $labels.error_type }}",
		"The programs got an error for each message. With the error `unknown`, the message may be in the ladder; with all others it is not. See the programs' logs.")
}

// messagesFailRule fires if consumers give up on messages and move them to a failed queue.
func (r *alertRules) messagesFailRule() alertRule {
	failed := r.consumedMessages(ladder.OutcomeFailed)
	expr := fmt.Sprintf("sum by (messaging_destination_name) (\n%s) > 0", r.increase(failed, promDuration(lookbackWindow)))
	return r.newRule("LadderMessagesFail", "warning", "1m", expr, "Messages of {{ $labels.messaging_destination_name }} have failed",
		"They ran out of attempts, were too old or failed for good. Run `ladder failed list "+labelArgument("messaging_destination_name")+"` to see why. When the cause is repaired, run `ladder failed replay "+labelArgument("messaging_destination_name")+"`.")
}

// consumersHoldingBack counts, by queue, the consumers that hold back: they have suspended their
// work because a handler reported that a dependency is unavailable.
func (r *alertRules) consumersHoldingBack() string {
	return fmt.Sprintf("sum by (messaging_destination_name) (%s) > 0", lastInWindow(r.programMetric("ladder_holding_back")))
}

// holdsBackRule fires if consumers stay suspended because a dependency is down. The rule waits 15
// minutes, because even a short outage suspends a consumer for five minutes if its queue is empty.
func (r *alertRules) holdsBackRule() alertRule {
	return r.newRule("LadderConsumerHoldsBack", "warning", "15m", r.consumersHoldingBack(), "Consumers of {{ $labels.messaging_destination_name }} hold back",
		"A handler has said for 15 minutes that its dependency is unavailable. Messages wait in {{ $labels.messaging_destination_name }} meanwhile. "+
			"Find the error in the program's log, in the line `consumer holds back`, and repair the dependency. The consumers then continue by themselves.")
}

// lateRule fires if over 1% of messages get their first attempt more than --late after they were
// due. Unless --late is the bound of a histogram bucket, the result is an estimate.
//
// The rule ignores a queue while its consumers are suspended, because holdsBackRule covers that
// case. There is no grace period after the consumers resume. Otherwise a queue with many short
// outages could fall behind without any alert.
func (r *alertRules) lateRule() alertRule {
	buckets := r.increase(r.programMetric("ladder_lateness_seconds_bucket"), promDuration(lookbackWindow))
	expr := fmt.Sprintf("histogram_quantile(0.99, sum by (messaging_destination_name, le) (\n%s)) > %g\nunless %s",
		buckets, r.maxLateness.Seconds(), r.consumersHoldingBack())
	return r.newRule("LadderLate", "warning", "1m", expr, "{{ $labels.messaging_destination_name }} gets messages late",
		fmt.Sprintf("More than one in a hundred messages was handled over %s late. The consumer is too slow, was down, has held back or waits for its RateLimit. Otherwise the broker is late: run `ladder canary` to test it.", formatDuration(r.maxLateness)))
}

// findingRule fires on errors that only an inspection of the broker can find, such as a harmful
// policy or a queue without a majority. The alert ends when a later inspection no longer reports
// the error.
func (r *alertRules) findingRule() alertRule {
	findings := r.programMetric("ladder_findings", `ladder_severity="error"`)
	expr := fmt.Sprintf("max by (ladder_code) (\n  %s\n  or %s unless on () %s == 1\n) > 0", findings, lastInWindow(findings), r.programMetric("ladder_inspection_up"))
	return r.newRule("LadderFinding", "critical", "1m", expr, escapeTemplate(r.ladder.String())+": {{ $labels.ladder_code }}",
		"An inspection found this error in {{ $value }} places. Run `ladder inspect` to see where, and what to do.")
}

func (r *alertRules) inspectionFailsRule() alertRule {
	expr := fmt.Sprintf("max(%s) == 0", lastInWindow(r.programMetric("ladder_inspection_up")))
	return r.newRule("LadderInspectionFails", "warning", "5m", expr, escapeTemplate(r.ladder.String())+" cannot be inspected",
		"The program that inspects it cannot reach the broker or lacks permissions. See its log, or run `ladder inspect`.")
}

func maxByJob(series string) string { return fmt.Sprintf("max by (job) (%s)", series) }

// relayGauge selects one value of a gauge per Prometheus job. The gauge comes from relays, which
// publish due timers, and all relays of a job report the same value. Older samples could come from
// a relay that has since been replaced, so they are used only while no relay reports.
func relayGauge(gauge string) string {
	return fmt.Sprintf("(%s or %s)", maxByJob(gauge), maxByJob(lastInWindow(gauge)))
}

// timersOverdueRule fires if timers or recurring schedules are due, but no relay publishes them. If
// all relays of a program are gone, the metric disappears. So the "or" clause also selects programs
// that reported the metric within the last day, but have stopped.
func (r *alertRules) timersOverdueRule() alertRule {
	now := r.programMetric("ladder_timers_overdue_seconds")
	expr := fmt.Sprintf("%s > 60\nor %s unless %s", relayGauge(now), maxByJob(lastOverTime(now, "1d")), maxByJob(lastInWindow(now)))
	return r.newRule("LadderTimersOverdue", "critical", "5m", expr, "Timers of {{ $labels.job }} are not sent",
		"A timer or a run of a schedule has been due for over a minute, or no relay is running. See the log of {{ $labels.job }}. "+
			"`ladder timers list` with a destination shows the errors of its timers. `ladder timers schedules --stopped` shows overdue schedules.")
}

func (r *alertRules) timersUnsendableRule() alertRule {
	return r.newRule("LadderTimersUnsendable", "critical", "1m", relayGauge(r.programMetric("ladder_timers_unsendable"))+" > 0", "Timers of {{ $labels.job }} cannot be sent",
		"Relays have given up on {{ $value }} timers. They stay until you resend, correct or cancel them. Run `ladder timers list --unsendable` to see why.")
}

// schedulesPausedRule fires on paused schedules that an operator may have forgotten to resume.
func (r *alertRules) schedulesPausedRule() alertRule {
	return r.newRule("LadderSchedulesPaused", "warning", "60m", relayGauge(r.programMetric("ladder_timers_paused"))+" > 0", "Schedules of {{ $labels.job }} are paused",
		"{{ $value }} paused schedules have missed a run, the first over an hour ago. Run `ladder timers schedules --stopped` to see them, and `ladder timers resume` to end a pause.")
}

// runsSkippedRule fires if recurring schedules skip occurrences for being too late (SkipLate).
func (r *alertRules) runsSkippedRule() alertRule {
	skipped := r.programMetric("ladder_timers_skipped_total")
	expr := fmt.Sprintf("sum by (job) (\n%s) > 0", r.increase(skipped, promDuration(lookbackWindow)))
	return r.newRule("LadderRunsSkipped", "warning", "1m", expr, "Schedules of {{ $labels.job }} have skipped runs",
		"The runs were later than SkipLate allows, and will not be sent. See the log of {{ $labels.job }}. `ladder timers run` adds a run.")
}

// notesDroppedRule fires if programs drop records that they could not write to the journal stream.
func (r *alertRules) notesDroppedRule() alertRule {
	dropped := r.programMetric("ladder_journal_dropped_total")
	expr := fmt.Sprintf("sum by (job) (\n%s) > 0", r.increase(dropped, promDuration(lookbackWindow)))
	return r.newRule("LadderNotesDropped", "info", "1m", expr, "The journal lacks notes of {{ $labels.job }}",
		"Messages are not affected, but the list of retries and the histories of messages are incomplete. See the log of {{ $labels.job }}, or run `ladder inspect`.")
}

// promDuration formats a duration for Prometheus, in a single unit.
func promDuration(d time.Duration) string {
	switch {
	case d%time.Minute == 0:
		return fmt.Sprintf("%dm", d/time.Minute)
	case d%time.Second == 0:
		return fmt.Sprintf("%ds", d/time.Second)
	}
	return fmt.Sprintf("%dms", d.Milliseconds())
}
