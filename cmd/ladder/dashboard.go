package main

import (
	"crypto/sha256"
	"fmt"

	"github.com/rabbitladder/ladder"
)

type dashboardCommand struct {
	prometheusFlags
}

func (dashboardCommand) Help() string {
	return `The dashboard is for the virtual host of --url; the command does not connect to it. Import it into Grafana 9 or later, and choose the
Prometheus data source there. It needs the same metrics as the rules of ladder alerts, and those of package ladderotel from your
programs. If you import it again with the same flags, it replaces the earlier one.

Examples:
  ladder dashboard --url amqp://host/shop > ladder-dashboard.json
  ladder dashboard --selector 'cluster="eu"' --program-selector 'cluster="eu"'`
}

func (c *dashboardCommand) Run(flags *ladderFlags, stdio streams) error {
	q, err := c.queries(flags)
	if err != nil {
		return err
	}
	return writeJSON(stdio.out, q.dashboard())
}

// A dashboard is the subset of Grafana's dashboard JSON model that this command needs.
type dashboard struct {
	UID           string                        `json:"uid"`
	Title         string                        `json:"title"`
	Description   string                        `json:"description"`
	Tags          []string                      `json:"tags"`
	Editable      bool                          `json:"editable"`
	GraphTooltip  int                           `json:"graphTooltip"` // 1 shares the crosshair between all panels
	SchemaVersion int                           `json:"schemaVersion"`
	Refresh       string                        `json:"refresh"`
	Time          timeRange                     `json:"time"`
	Templating    map[string][]templateVariable `json:"templating"`
	Annotations   map[string][]templateVariable `json:"annotations"`
	Panels        []panel                       `json:"panels"`
}

type timeRange struct {
	From string `json:"from"`
	To   string `json:"to"`
}

// A templateVariable is a drop-down list at the top of the dashboard.
type templateVariable struct {
	Name  string `json:"name"`
	Label string `json:"label"`
	Type  string `json:"type"`
	Query string `json:"query"`
}

type panel struct {
	ID          int            `json:"id"`
	Type        string         `json:"type"`
	Title       string         `json:"title"`
	Description string         `json:"description"`
	GridPos     gridPos        `json:"gridPos"`
	Datasource  datasource     `json:"datasource"`
	Targets     []target       `json:"targets"`
	FieldConfig fieldConfig    `json:"fieldConfig"`
	Options     map[string]any `json:"options"`
}

type gridPos struct {
	H int `json:"h"`
	W int `json:"w"`
	X int `json:"x"`
	Y int `json:"y"`
}

type datasource struct {
	Type string `json:"type"`
	UID  string `json:"uid"`
}

type target struct {
	RefID        string     `json:"refId"`
	Datasource   datasource `json:"datasource"`
	Expr         string     `json:"expr"`
	LegendFormat string     `json:"legendFormat"`
	Instant      bool       `json:"instant"` // evaluate once, at the end of the time range
}

type fieldConfig struct {
	Defaults  fieldDefaults `json:"defaults"`
	Overrides []override    `json:"overrides"`
}

type fieldDefaults struct {
	Unit       string         `json:"unit"`
	Min        int            `json:"min"`
	Decimals   *int           `json:"decimals,omitempty"`
	Color      *colour        `json:"color,omitempty"`
	Thresholds *thresholds    `json:"thresholds,omitempty"`
	Custom     map[string]any `json:"custom,omitempty"`
}

type colour struct {
	Mode string `json:"mode"`
}

type thresholds struct {
	Mode  string      `json:"mode"`
	Steps []threshold `json:"steps"`
}

type threshold struct {
	Color string   `json:"color"`
	Value *float64 `json:"value"` // nil for the first step
}

// An override changes properties of matching series.
type override struct {
	Matcher    property   `json:"matcher"`
	Properties []property `json:"properties"`
}

type property struct {
	ID    string `json:"id"`
	Value string `json:"value,omitempty"`
	Match string `json:"options,omitempty"`
}

var prometheusDatasource = datasource{Type: "prometheus", UID: "${datasource}"}

// newTarget returns a panel's query, with expr as the format string. The legend can refer to
// labels, such as {{level}}.
func newTarget(legend, expr string, arguments ...any) target {
	return target{Datasource: prometheusDatasource, LegendFormat: legend, Expr: fmt.Sprintf(expr, arguments...)}
}

// increaseInRange queries how much a counter has risen in the dashboard's time range.
func (q *queries) increaseInRange(counter string) target {
	t := newTarget("", "sum(%s) or vector(0)", q.increase(counter, "$__range"))
	t.Instant = true
	return t
}

var reduceToLast = map[string]any{"calcs": []string{"lastNotNull"}}

func legendOptions(show bool) map[string]any {
	return map[string]any{"displayMode": "list", "placement": "bottom", "showLegend": show, "calcs": []string{}}
}

// statPanel returns a panel with one number, which turns red at redThreshold. Pass 0 for never.
func statPanel(title, unit string, redThreshold float64, description string, t target) panel {
	steps := []threshold{{Color: "green"}}
	if redThreshold > 0 {
		steps = append(steps, threshold{"red", &redThreshold})
	}
	p := panel{Type: "stat", Title: title, Description: description, Targets: []target{t}}
	p.FieldConfig.Defaults = fieldDefaults{
		Unit:       unit,
		Color:      &colour{"thresholds"},
		Thresholds: &thresholds{Mode: "absolute", Steps: steps},
	}
	if unit == "short" {
		p.FieldConfig.Defaults.Decimals = new(int) // no decimals, because increase() extrapolates to fractions
	}
	p.Options = map[string]any{
		"colorMode":              "value",
		"graphMode":              "area",
		"justifyMode":            "auto",
		"textMode":               "value",
		"wideLayout":             true,
		"orientation":            "auto",
		"showPercentChange":      false,
		"percentChangeColorMode": "standard",
		"reduceOptions":          reduceToLast,
	}
	return p
}

func linePanel(title, unit, description string, targets ...target) panel {
	p := panel{Type: "timeseries", Title: title, Description: description, Targets: targets}
	p.FieldConfig.Defaults = fieldDefaults{Unit: unit, Custom: map[string]any{"fillOpacity": 10, "showPoints": "never"}}
	p.Options = map[string]any{
		"legend":  legendOptions(true),
		"tooltip": map[string]any{"mode": "multi", "sort": "desc"},
	}
	return p
}

func stacked(p panel) panel {
	p.FieldConfig.Defaults.Custom = map[string]any{
		"fillOpacity": 60,
		"lineWidth":   0,
		"showPoints":  "never",
		"stacking":    map[string]any{"mode": "normal", "group": "A"},
	}
	return p
}

// barPanel returns a panel with a bar for the current value of each series.
func barPanel(title, unit, description string, t target) panel {
	p := panel{Type: "bargauge", Title: title, Description: description, Targets: []target{t}}
	p.FieldConfig.Defaults = fieldDefaults{Unit: unit, Color: &colour{"continuous-blues"}}
	p.Options = map[string]any{
		"displayMode":   "gradient",
		"valueMode":     "color",
		"namePlacement": "left",
		"showUnfilled":  true,
		"orientation":   "horizontal",
		"sizing":        "auto",
		"minVizWidth":   8,
		"minVizHeight":  8,
		"maxVizHeight":  300,
		"legend":        legendOptions(false),
		"reduceOptions": reduceToLast,
	}
	return p
}

// withLevelNames names the series of each level (a delay queue) after the level's TTL, such as
// "8s", instead of its number.
func (q *queries) withLevelNames(p panel) panel {
	for k := range q.ladder.Config().Levels {
		p.FieldConfig.Overrides = append(p.FieldConfig.Overrides, override{
			Matcher:    property{ID: "byName", Match: fmt.Sprintf("%02d", k)},
			Properties: []property{{ID: "displayName", Value: formatDuration(q.ladder.Config().Unit << k)}},
		})
	}
	return p
}

// byLevel aggregates expr by level. The level's number is the digits at the end of the given label,
// padded to two digits so that levels sort correctly.
func byLevel(aggregate, label, expr string) target {
	return newTarget("{{level}}", `%s by (level) (label_replace(label_replace(%s, "level", "$1", "%s", ".*?([0-9]+)"), "level", "0$1", "level", "([0-9])"))`, aggregate, expr, label)
}

// quantiles returns queries for the median, the 95th and the 99th percentile of a histogram.
func (q *queries) quantiles(histogram string, labels ...string) []target {
	var targets []target
	for _, percent := range []float64{50, 95, 99} {
		targets = append(targets, newTarget(fmt.Sprintf("%g %%", percent),
			"histogram_quantile(%g, sum by (le) (rate(%s[$__rate_interval])))", percent/100, q.programMetric(histogram+"_bucket", labels...)))
	}
	return targets
}

func (q *queries) holdingPanels() []panel {
	return []panel{
		stacked(linePanel("Holding queues", "short", "Messages that wait in one queue for their whole delay. This row is empty before RabbitMQ 4.4, and until the holding queues are declared.",
			newTarget("{{queue}}", "max by (queue) (%s)", q.totalMessages(q.holdingPattern())))),
		linePanel("Ready in holding queues", "short", "A busy queue always has some. If their number never falls, run `ladder realign`.",
			newTarget("{{queue}}", "max by (queue) (%s)", q.readyMessages(q.holdingPattern()))),
		linePanel("Due in holding queues", "bytes", "Messages that the next queue has not confirmed. If their size never falls, run `ladder inspect`.",
			newTarget("{{queue}}", "%s", q.dueBytes(func(series string) string { return series }))),
	}
}

func (q *queries) dashboard() dashboard {
	const (
		// Grafana's limits.
		gridWidth    = 24
		maxUIDLength = 40

		// Grafana's units.
		perSecond = "cps"
		seconds   = "s"
		count     = "short"

		// Metrics.
		sent     = "messaging_client_sent_messages_total"
		consumed = "messaging_client_consumed_messages_total"

		// Label matchers.
		failed    = `error_type!=""`
		counts    = `ladder_postponed=""`
		postponed = `ladder_postponed="true"`
	)
	byQueue := func(legend string, labels ...string) target {
		return newTarget("{{messaging_destination_name}}: "+legend, "sum by (messaging_destination_name) (rate(%s[$__rate_interval]))", q.programMetric(consumed, labels...))
	}
	d := dashboard{
		Title:         q.ladder.String(),
		Description:   "Delayed messages in RabbitMQ. Written by the command ladder dashboard.",
		Tags:          []string{"ladder", "rabbitmq"},
		Editable:      true,
		GraphTooltip:  1,
		SchemaVersion: 39,
		Refresh:       "30s",
		Time:          timeRange{"now-1h", "now"},
		Templating: map[string][]templateVariable{
			"list": {{Name: "datasource", Label: "Prometheus", Type: "datasource", Query: "prometheus"}},
		},
		Annotations: map[string][]templateVariable{"list": {}},
	}
	if q.vhost != "/" {
		d.Title += " in " + q.vhost
	}
	identity := fmt.Append(nil, q.ladder, "\n", q.vhost, "\n", q.selector, "\n", q.programSelector)
	d.UID = fmt.Sprintf("ladder-%x", sha256.Sum256(identity))[:maxUIDLength]
	y := 0
	id := 0
	row := func(height int, panels ...panel) {
		for i, p := range panels {
			id++
			p.ID = id
			p.Datasource = prometheusDatasource
			left := gridWidth * i / len(panels)
			right := gridWidth * (i + 1) / len(panels)
			p.GridPos = gridPos{H: height, W: right - left, X: left, Y: y}
			for n := range p.Targets {
				p.Targets[n].RefID = string(rune('A' + n))
			}
			if p.FieldConfig.Overrides == nil {
				p.FieldConfig.Overrides = []override{}
			}
			d.Panels = append(d.Panels, p)
		}
		y += height
	}

	row(4,
		statPanel("Waiting", count, 0, "Messages in all levels, holding queues and entry queues.",
			newTarget("", "sum(max by (queue) (%s))", q.totalMessages(q.waitingPattern()))),
		statPanel("Parked", count, 1, "Messages that no binding matched. `ladder parking list` shows them.",
			newTarget("", "max(%s)", q.readyMessages(anyOf(q.ladder.ParkingQueue())))),
		statPanel("Failed publishes", count, 1, "In the selected time range. The programs got an error for each.",
			q.increaseInRange(q.programMetric(sent, failed))),
		statPanel("Failed messages", count, 1, "In the selected time range. They are in the failed queues.",
			q.increaseInRange(q.consumedMessages(ladder.OutcomeFailed))),
		statPanel("Lateness", seconds, 60, "99% of messages are handled within this time after they are due.", q.quantiles("ladder_lateness_seconds")[2]),
		statPanel("Findings", count, 1, "Problems that the last inspection found. `ladder inspect` says what to do.",
			newTarget("", "sum(%s) or 0 * max(%s)", q.programMetric("ladder_findings"), q.programMetric("ladder_inspection_up"))),
	)
	waiting := byLevel("max", "queue", q.totalMessages(q.levelsPattern(0)))
	row(12,
		q.withLevelNames(barPanel("The ladder now", count, "Messages in each level, by the wait of the level. A message goes through some of the levels, from the bottom to the top.", waiting)),
		q.withLevelNames(stacked(linePanel("The ladder over time", count, "The same, stacked. If a band does not change while nothing is published, its level stands still.", waiting))),
	)
	row(8,
		linePanel("Publishes", perSecond, "Published messages by result: confirmed by the broker, or the kind of error.",
			newTarget("confirmed", "sum(rate(%s[$__rate_interval]))", q.programMetric(sent, `error_type=""`)),
			newTarget("{{error_type}}", "sum by (error_type) (rate(%s[$__rate_interval]))", q.programMetric(sent, failed))),
		linePanel("Time to confirm", seconds, "From the call until the broker has confirmed the message, including retries.",
			q.quantiles("messaging_client_operation_duration_seconds", `error_type=""`)...),
		q.withLevelNames(stacked(linePanel("Delays", perSecond, "Confirmed messages by delay. Each band is for delays from its value to twice that value. Holding queues have one band for all delays.",
			byLevel("sum", "ladder_level", fmt.Sprintf("rate(%s[$__rate_interval])", q.programMetric(sent, `error_type=""`, `ladder_level!="-1"`))),
			newTarget("held", "sum(rate(%s[$__rate_interval]))", q.programMetric(sent, `error_type=""`, `ladder_held="true"`))))),
	)
	row(8,
		linePanel("Lateness", seconds, "From when a message is due until its first attempt. This includes the time that it waits for a consumer.",
			q.quantiles("ladder_lateness_seconds")...),
		linePanel("Attempts", perSecond, "Handled messages by outcome. Postponed attempts don't count against a message: a RetryAfter, or a probe of a consumer that holds back.",
			newTarget("{{ladder_outcome}}", "sum by (ladder_outcome) (rate(%s[$__rate_interval]))", q.programMetric(consumed, counts)),
			newTarget("postponed", "sum(rate(%s[$__rate_interval]))", q.programMetric(consumed, postponed))),
		linePanel("Handler duration", seconds, "Successful and failed attempts.", q.quantiles("messaging_process_duration_seconds")...),
	)
	row(8,
		linePanel("Retries and failures", perSecond, "By queue: messages that are retried after an error or postponed, and those that go to the failed queue because they failed or were too old.",
			byQueue("retried", `ladder_outcome="retried"`, counts),
			byQueue("postponed", postponed),
			byQueue("failed", `ladder_outcome="failed"`, `error_type!="too_old"`),
			byQueue("too old", `ladder_outcome="failed"`, `error_type="too_old"`)),
		linePanel("Consumers that hold back", count, "By queue: consumers whose handler says that its dependency is unavailable. Their log has the error. Empty until one has held back.",
			newTarget("{{messaging_destination_name}}", "sum by (messaging_destination_name) (%s)", q.programMetric("ladder_holding_back"))),
		linePanel("Connections", count, "Connections of publishers and consumers. The broker blocks publishing ones while it is short of memory or disk.",
			newTarget("up", "sum(%s)", q.programMetric("ladder_connections")),
			newTarget("blocked", "sum(%s)", q.programMetric("ladder_blocked")),
			newTarget("lost", "sum(increase(%s[$__rate_interval]))", q.programMetric("ladder_connection_losses_total"))),
		linePanel("Findings", count, "By code. `ladder inspect` explains each finding and says what to do.",
			newTarget("{{ladder_code}}", "max by (ladder_code) (%s)", q.programMetric("ladder_findings"))),
	)
	if q.ladder.Config().QueueType == ladder.Quorum {
		letters := func(what, strategy string) string {
			return q.brokerMetric("rabbitmq_global_messages_dead_lettered_"+what+"_total", `queue_type="rabbit_quorum_queue"`, "dead_letter_strategy"+strategy)
		}
		pending := q.pendingDeadLetters(func(series string) string { return series })
		deadLetters := q.withLevelNames(linePanel("Due, but not yet in the next queue", count,
			"By level. A busy level always has some. A level that has 32 or more for minutes stands still: run `ladder inspect` to see why.",
			byLevel("max", "queue", pending)))
		row(8, deadLetters,
			linePanel("Passed on between queues", perSecond, "Dead letters of all quorum queues of the broker. Unconfirmed ones can be lost when a node stops.",
				newTarget("confirmed", "sum(rate(%s[$__rate_interval]))", letters("confirmed", `="at_least_once"`)),
				newTarget("not confirmed", "sum(rate(%s[$__rate_interval]))", letters("expired", `="at_most_once"`))),
		)
	}
	if q.supportsEntryQueues() {
		row(8, linePanel("Due, in front of a queue", count, "The ten fullest entry queues. If messages stay, their queue is full or down: run `ladder inspect`.",
			newTarget("{{queue}}", "topk(10, %s)", q.entryBacklog(func(series string) string { return series }))))
	}
	if q.supportsHoldingQueues() {
		row(8, q.holdingPanels()...)
	}
	row(8,
		linePanel("Timers", perSecond, "Timers that relays have sent, failed attempts by kind of error, and how often schedules dropped late runs. This row is empty if no program uses timers.",
			newTarget("sent", "sum(rate(%s[$__rate_interval]))", q.programMetric("ladder_timers_sent_total")),
			newTarget("{{error_type}}", "sum by (error_type) (rate(%s[$__rate_interval]))", q.programMetric("ladder_timers_failed_total")),
			newTarget("skipped", "sum(rate(%s[$__rate_interval]))", q.programMetric("ladder_timers_skipped_total"))),
		linePanel("Timer lateness", seconds, "From when a timer is due until the broker has its message.", q.quantiles("ladder_timers_lateness_seconds")...),
		linePanel("Overdue timers", seconds, "For how long the oldest unsent timer, or run of a schedule, has been due.",
			newTarget("{{job}}", "max by (job) (%s)", q.programMetric("ladder_timers_overdue_seconds"))),
		linePanel("Waiting timers", count, "Timers in the database. An estimate.",
			newTarget("{{job}}", "max by (job) (%s)", q.programMetric("ladder_timers_pending"))),
		linePanel("Stopped timers", count, "Timers that relays have given up on, and paused schedules that have missed a run. Both wait for an operator.",
			newTarget("{{job}} unsendable", "max by (job) (%s)", q.programMetric("ladder_timers_unsendable")),
			newTarget("{{job}} paused", "max by (job) (%s)", q.programMetric("ladder_timers_paused"))),
	)
	return d
}
