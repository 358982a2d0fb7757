package operating_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

// oneDeadLetter shows a dead letter in each sample of a queue. Beyond detailed, the broker has
// measured the queue only once, as with the retention policies of RabbitMQ's example configuration.
func oneDeadLetter(queue string, detailed time.Duration) rewrite {
	return rewrite{"/api/queues/", func(answer any) any {
		fields, _ := answer.(map[string]any)
		if fields["name"] != queue {
			return answer
		}
		fields["messages"], fields["messages_dlx"] = 1, 1
		details, _ := fields["messages_details"].(map[string]any)
		samples, _ := details["samples"].([]any)
		var reductions []any
		for _, sample := range samples {
			length, _ := sample.(map[string]any)
			length["sample"] = 1
			work := length["timestamp"]
			if time.Duration(len(samples))*5*time.Second > detailed {
				work = 1
			}
			reductions = append(reductions, map[string]any{"timestamp": length["timestamp"], "sample": work})
		}
		fields["reductions_details"] = map[string]any{"samples": reductions}
		return answer
	}}
}

func TestRepeatedSamplesProveNoStandstill(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	s := newSite(t, broker, fixture.Slow())
	s.until("it has statistics", func() bool { return s.inspect().Levels[0].DeadLettering != nil })
	seenWith := func(detailed time.Duration) *site {
		address, on := doctored(t, broker, oneDeadLetter(s.ladder.Level(0), detailed))
		on.Store(true)
		return s.beside(fixture.Slow(), func(c *ops.Config) { c.ManagementURL = address })
	}
	seenWith(time.Minute).finds(ops.DeadLettersStuck, "queue "+s.ladder.Level(0))
	report := seenWith(0).inspect()
	assert.Empty(t, report.Findings)
	assert.Zero(t, report.Stuck)
}
