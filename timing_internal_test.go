package ladder

import (
	"cmp"
	"log/slog"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestLogIfLate(t *testing.T) {
	t.Parallel()
	due := time.Date(2026, 12, 24, 9, 0, 0, 0, time.UTC)
	const limit = 30 * time.Second
	for name, c := range map[string]struct {
		config          Config
		units           uint64
		delay           time.Duration // by the timestamp; 0 means none
		late, lateAfter time.Duration
		attempt         int
		hops            []time.Duration // after due
		want            string
	}{
		"on time":            {units: 5, late: limit},
		"late":               {units: 5, late: time.Minute, want: "queue=q destination=d message_id=id due=2026-12-24T09:00:00.000Z late=1m0s redelivered=false help=\"ladder inspect\"\n"},
		"turned off":         {units: 5, late: time.Hour, lateAfter: -1},
		"a retry":            {units: 5, late: time.Hour, attempt: 2},
		"late in the ladder": {units: 5, late: time.Minute, hops: []time.Duration{58 * time.Second, -time.Second}, want: "in_queue=2s"},
		"late in the queue":  {units: 5, late: time.Minute, hops: []time.Duration{-time.Second}, want: "in_queue=1m0s"},
		"unit":               {config: Config{Unit: time.Hour, Levels: 4}, units: 1, late: time.Hour},
		"beyond the unit":    {config: Config{Unit: time.Hour, Levels: 4}, units: 1, late: time.Hour + time.Minute, want: "late=1h1m0s"},
		"no delay, no unit":  {config: Config{Unit: time.Hour, Levels: 4}, late: time.Minute, want: "late=1m0s"},
		"slack":              {config: Config{Slack: 0.1}, units: 4096, late: 396 * time.Second},
		"unused slack":       {config: Config{Slack: 0.1}, units: 4097, late: 396 * time.Second, want: "late=6m36s"},
		"WithSlack":          {units: 4096, delay: time.Hour, late: 496 * time.Second},
		"beyond WithSlack":   {units: 4096, delay: time.Hour, late: 10 * time.Minute, want: "late=10m0s"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, err := New(c.config)
			require.NoError(t, err)
			var log strings.Builder
			w := &worker{gate: l.newGate(ConsumerConfig{}, true, nil), ladder: l, config: ConsumerConfig{LateAfter: cmp.Or(c.lateAfter, limit)}, logger: slog.New(slog.NewTextHandler(&log, nil))}
			d := &Delivery{Queue: "q", Destination: "d", NotBefore: due, Lateness: c.late, Attempt: max(c.attempt, 1)}
			d.MessageId, d.RoutingKey = "id", l.route(c.units, "d").Key
			if c.delay > 0 {
				d.Timestamp = due.Add(-c.delay)
			}
			var hops []any
			for _, hop := range c.hops {
				hops = append(hops, amqp.Table{"time": due.Add(hop)})
			}
			w.logIfLate(&receivedMessage{delivery: d, raw: &amqp.Delivery{RoutingKey: d.RoutingKey, Headers: amqp.Table{"x-death": hops}}})
			assert.Equal(t, c.want != "", strings.Contains(log.String(), `level=WARN msg="ladder: message is late"`))
			assert.Contains(t, log.String(), c.want)
		})
	}
}

func TestLogIfEarly(t *testing.T) {
	t.Parallel()
	l, err := New(Config{})
	require.NoError(t, err)
	logOf := func(early time.Duration, hops ...any) string {
		var log strings.Builder
		w := &worker{ladder: l, logger: slog.New(slog.NewTextHandler(&log, nil))}
		w.logIfEarly(&receivedMessage{delivery: &Delivery{Lateness: -early}, raw: &amqp.Delivery{Headers: amqp.Table{"x-death": hops}}})
		return log.String()
	}
	hop := amqp.Table{"time": time.Now()}
	assert.Regexp(t, `level=ERROR msg="ladder: message is early.*policy.*clocks.* early=1m0s`, logOf(time.Minute, hop))
	assert.Empty(t, logOf(59*time.Second, hop))
	assert.Empty(t, logOf(time.Hour), "it has not waited in the ladder")
}
