package operating_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

func TestInspectNamesLimitsDuringAHold(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, withJournal(fixture.Slow()))
	setPolicy("queues", "^(held|keyed|unstarted)$", false, map[string]any{
		"message-ttl": 1_800_000, "max-length": 50, "max-length-bytes": 9000, "expires": 1_800_000,
	})(s)
	s.declareConsumers("unstarted")
	s.publish("", "unstarted", amqp.Publishing{})
	for queue, key := range map[string]func(*ladder.Delivery) string{"held": nil, "keyed": func(*ladder.Delivery) string { return "" }} {
		config := ladder.ConsumerConfig{Connection: fixture.Patient(s.url), Queue: queue, Key: key}
		fixture.Start(t, s.ladder, config, func(context.Context, *ladder.Delivery) error { return ladder.UnavailableFor(assert.AnError, time.Hour) })
		s.publish("", queue, amqp.Publishing{})
	}

	isAboutThePolicy := func(f ops.Finding) bool { return f.Code == ops.PolicyDropsMessages }
	var report *ops.Report
	s.until("it has a finding and a note", func() bool {
		report = s.inspect()
		report.Findings = slices.DeleteFunc(report.Findings, isAboutThePolicy)
		return slices.Equal(headlines(report), []string{"warning backlog-at-risk queue held"}) &&
			len(report.Notes) == 1 && strings.Contains(report.Notes[0], `"unstarted"`)
	})
	for _, want := range []string{"expire after 30m0s", "max-length 50", "max-length-bytes 9000", "ConsumerConfig.Key"} {
		assert.Contains(t, report.Findings[0].Problem+report.Findings[0].Remedy, want)
		assert.Contains(t, report.Notes[0], want)
	}
	assert.NotContains(t, report.Findings[0].Problem, "(expires)", "the consumer subscribes often enough")
	var failed *ops.FindingsError
	require.ErrorAs(t, s.operator.Verify(testwait.Context(t), ops.Warning), &failed)
	assert.Empty(t, slices.DeleteFunc(failed.Report.Findings, isAboutThePolicy), "an outage must not block a deployment")
}
