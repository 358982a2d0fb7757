package operating_test

import (
	"fmt"
	"slices"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// objectsWith returns the objects of the findings with a code.
func objectsWith(report *ops.Report, code ops.Code) (objects []string) {
	for _, f := range report.Findings {
		if f.Code == code {
			objects = append(objects, f.Object)
		}
	}
	return objects
}

// headlines returns the severity, the code and the object of each finding.
func headlines(r *ops.Report) (all []string) {
	for _, f := range r.Findings {
		all = append(all, fmt.Sprint(f.Severity, " ", f.Code, " ", f.Object))
	}
	return all
}

// bindPastTheSplitter binds a queue straight to the delivery exchange, as a program does by hand.
func bindPastTheSplitter(queue, destination string) func(*site) {
	return func(s *site) {
		s.Helper()
		key, err := s.ladder.BindingKey(destination)
		require.NoError(s, err)
		s.do(func(ch *amqp.Channel) error { return ch.QueueBind(queue, key, s.ladder.DeliveryExchange(), false, nil) })
	}
}

// inboxBoundDirectly replaces the route of the bound queue by a direct binding.
func inboxBoundDirectly(s *site) {
	s.Helper()
	deleteExchange("PREFIX.level-switching." + boundQueue)(s)
	bindPastTheSplitter(boundQueue, boundDestination)(s)
}

// reported returns what a glance says about a queue.
func (s *site) reported(queue string) ops.ConsumerQueue {
	s.Helper()
	report, err := s.operator.Glance(testwait.Context(s))
	require.NoError(s, err)
	i := slices.IndexFunc(report.Queues, func(q ops.ConsumerQueue) bool { return q.Queue == queue })
	require.GreaterOrEqual(s, i, 0)
	return report.Queues[i]
}

func pathOf(tb testing.TB, report *ops.CanaryReport, path ops.Path) ops.PathReport {
	tb.Helper()
	i := slices.IndexFunc(report.Paths, func(p ops.PathReport) bool { return p.Path == path })
	require.GreaterOrEqual(tb, i, 0, "%+v", report)
	return report.Paths[i]
}

func pathsWith(report *ops.CanaryReport, result ops.PathResult) (paths []ops.Path) {
	for _, p := range report.Paths {
		if p.Result == result {
			paths = append(paths, p.Path)
		}
	}
	return paths
}

// canaryFails repeats a canary until one path fails, and no other.
func (s *site) canaryFails(path ops.Path, config ops.CanaryConfig) (report *ops.CanaryReport) {
	s.Helper()
	require.True(s, testwait.Poll(testwait.Limit, func() bool {
		var err error
		report, err = s.operator.Canary(fixture.Unhurried(s), config)
		require.NoError(s, err)
		s.Logf("%+v", report.Paths)
		return slices.Equal([]ops.Path{path}, pathsWith(report, ops.PathFailed))
	}))
	assert.False(s, report.OK())
	return report
}
