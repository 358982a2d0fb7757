package operating_test

import (
	"context"
	"fmt"
	"math"
	"strconv"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

// The names of these queues make a pattern of about 1,300 bytes, which RabbitMQ 4.3 refuses.
func TestInspectSeesQueuesWhoseNamesFillAPattern(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 2})
	for i := range 5 {
		fixture.DeclareBound(t, fixture.ChannelOn(t, s.conn), s.ladder, strings.Repeat("q", 230)+strconv.Itoa(i), strconv.Itoa(i))
	}
	s.healthy()
}

// BenchmarkInspect compares 100 bound queues, their failed queues and 10 policies with ten times as
// many. Each time is the best of its rounds.
func BenchmarkInspect(b *testing.B) {
	broker := brokertest.For(b).Broker
	sites := []*site{siteWithQueues(b, broker, 100), siteWithQueues(b, broker, 1000)}
	for name, look := range map[string]func(*ops.Operator, context.Context) (*ops.Report, error){
		"Inspect": (*ops.Operator).Inspect, "Glance": (*ops.Operator).Glance,
	} {
		b.Run(name, func(b *testing.B) {
			best := []float64{math.Inf(1), math.Inf(1)}
			for b.Loop() {
				for i, s := range sites {
					began := time.Now()
					report, err := look(s.operator, b.Context())
					best[i] = min(best[i], time.Since(began).Seconds())
					require.NoError(b, err)
					require.Empty(b, report.Findings)
				}
			}
			b.ReportMetric(best[1], "s/large")
			b.ReportMetric(best[1]/best[0], "large/small")
		})
	}
}

func siteWithQueues(b *testing.B, broker *brokertest.Broker, queues int) *site {
	b.Helper()
	s := newSite(b, broker, ladder.Config{})
	for i := range queues / 10 {
		s.putPolicy(fmt.Sprint("team", i), fmt.Sprintf(`^team%d\.[0-9]+$`, i), i, map[string]any{"max-length": 1000})
	}
	for i := range queues {
		name := fmt.Sprintf("team%d.%d", i/10, i%10)
		inOrder(queueLike(name, nil), queueLike(ladder.FailedQueue(name), nil))(s)
		s.do(func(ch *amqp.Channel) error { return s.ladder.Bind(b.Context(), ch, name, name) })
	}
	return s
}
