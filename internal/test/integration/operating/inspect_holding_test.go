package operating_test

import (
	"context"
	"slices"
	"strconv"
	"sync"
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

// siteWithIdleHolding returns a site with holding queues that no publisher or stand-in uses.
func siteWithIdleHolding(t *testing.T, broker *brokertest.Broker, change ...func(*ops.Config)) *site {
	t.Helper()
	url := broker.VHost(t)
	brokertest.UseLevels(t, url)
	s := newSiteIn(t, broker, url, fixture.Slow(), change...)
	fixture.Declaring(t, url, func(ch *amqp.Channel) error { return s.ladder.DeclareHolding(fixture.Unhurried(t), ch) })
	return s
}

// putPlain puts a message without a due instant into a holding queue. It is ready until it expires.
func (s *site) putPlain(queue string, expiry time.Duration) {
	s.Helper()
	route, err := s.ladder.Route(0, boundDestination)
	require.NoError(s, err)
	s.publish(queue, route.Key, amqp.Publishing{Expiration: strconv.FormatInt(expiry.Milliseconds(), 10)})
}

func TestFaultInspectCountsHeldMessages(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	brokertest.UseHolding(t, s.url)
	unmanaged, sibling := s.newOperator(withoutAPI), s.beside(ladder.Config{Levels: 2})
	glance := func(o *ops.Operator) *ops.Report {
		report, err := o.Glance(testwait.Context(t))
		require.NoError(t, err)
		return report
	}
	assert.Empty(t, s.inspect().Holding)
	assert.Empty(t, glance(unmanaged).Unseen)

	// The operators see the messages although only the publisher asks for holding queues.
	p := fixture.HoldingPublisher(t, fixture.MustLadder(t, fixture.WithHolding(fixture.Slow())), ladder.PublisherConfig{Connection: fixture.ConnectionTo(s.url)})
	for range 3 {
		require.NoError(t, p.PublishDelayed(fixture.Unhurried(t), boundDestination, time.Hour, amqp.Publishing{}))
	}
	s.until("all are counted", func() bool {
		return glance(s.operator).Waiting == 3 && s.inspect().Waiting == 3 && *glance(sibling.operator).Siblings[0].Waiting == 3
	})
	s.healthy()
	for _, report := range []*ops.Report{s.inspect(), glance(s.operator)} {
		require.Len(t, report.Holding, 8)
		assert.Empty(t, report.Notes)
		for _, q := range report.Holding {
			if q.Queue == s.ladder.HoldingQueue(boundDestination) && s.broker.Holds() {
				assert.Equal(t, new(int64(3)), q.Delayed)
				assert.Equal(t, new(int64(0)), q.DeadLettering)
				assert.WithinDuration(t, time.Now().Add(time.Hour), *q.LastDue, 10*time.Minute)
			}
		}
	}
	require.Len(t, glance(unmanaged).Unseen, 1)
	assert.Contains(t, glance(unmanaged).Unseen[0], "holding queues")
	require.NoError(t, unmanaged.Verify(testwait.Context(t), ops.Warning))

	// Versions without holding queues remove only these objects.
	require.NoError(t, p.Close(testwait.Context(t)))
	for _, e := range s.ladder.Topology().Exchanges {
		deleteExchange(e.Name)(s)
	}
	for _, q := range s.ladder.Topology().Queues {
		deleteQueue(q.Name)(s)
	}
	for _, from := range []*site{s, sibling} {
		found := from.findsSaying(ops.HoldingOrphaned, "ladder "+s.ladder.String(), "3 messages")
		assert.Equal(t, ops.Error, found.Severity)
		assert.Regexp(t, "`ladder "+holdingFlag+"(--levels 4 |--unit 10m\\S* ){2}--name ladder --queue-type quorum declare`", found.Remedy)
	}
	require.ErrorContains(t, unmanaged.Verify(testwait.Context(t), ops.Error), string(ops.HoldingOrphaned))
	s.declare()
	s.healthy()
}

func TestInspectChecksHoldingObjects(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	address, recent := doctored(t, broker, rewrite{"/api/overview", func(answer any) any {
		answer.(map[string]any)["rabbitmq_version"] = "4.4.0"
		return answer
	}})
	s := siteWithIdleHolding(t, broker, func(c *ops.Config) { c.ManagementURL = address })

	inOrder(deleteQueue("PREFIX.hold-0"), deleteExchange("PREFIX.hold-1"), unbind("PREFIX.hold-2", "PREFIX.hold-2", "#"),
		deleteExchange("PREFIX.echo"), setPolicy("queues", "echo$", false, map[string]any{"expires": 3_600_000}))(s)
	s.putPlain(prefixed(s, "PREFIX.hold-echo"), time.Hour)
	s.healthy()
	report := s.inspect()
	assert.Len(t, report.Holding, 7)
	assert.Zero(t, report.Waiting)
	require.Len(t, report.Notes, 1)
	assert.Contains(t, report.Notes[0], "3 of the holding queues")
	assert.Contains(t, report.Notes[0], "declare`.")

	for _, c := range []struct {
		key      string
		value    any
		code     ops.Code
		severity ops.Severity
	}{
		{"message-ttl", 1000, ops.PolicyTTL, ops.Warning},
		{"expires", 3_600_000, ops.PolicyExpires, ops.Error},
		{"max-length", 10, ops.PolicyMaxLength, ops.Warning},
		{"max-length-bytes", 1000, ops.PolicyMaxLength, ops.Warning},
		{"overflow", "drop-head", ops.PolicyOverflow, ops.Error},
		{"dead-letter-routing-key", "other", ops.PolicyDeadLetter, ops.Error},
		{"delivery-limit", 3, ops.PolicyDeliveryLimit, ops.Warning},
		{"alternate-exchange", "other", ops.PolicyAlternateExchange, ops.Warning},
	} {
		setPolicy("all", "hold-3$", false, map[string]any{c.key: c.value})(s)
		assert.Equal(t, c.severity, s.findsSaying(c.code, "policy harm", "hold-3. Its "+c.key+" ").Severity, c.key)
	}
	setPolicy("all", "hold-3$", false, map[string]any{"overflow": "reject-publish"})(s)
	s.healthy()

	queueLike("PREFIX.hold-0", amqp.Table{"x-queue-type": "quorum"})(s)
	s.findsSaying(ops.QueueDifferent, prefixed(s, "queue PREFIX.hold-0"), "x-dead-letter-exchange is absent")
	s.do(func(ch *amqp.Channel) error {
		return ch.ExchangeDeclare(prefixed(s, "PREFIX.hold-1"), "direct", true, false, false, false, nil)
	})
	s.finds(ops.ExchangeDifferent, prefixed(s, "exchange PREFIX.hold-1"))
	bind(boundQueue, "PREFIX.hold-4", "#")(s)
	s.finds(ops.BindingSurplus, prefixed(s, "exchange PREFIX.hold-4"))
	_, err := fixture.ChannelOn(t, s.conn).Consume(prefixed(s, "PREFIX.hold-5"), "", false, false, false, false, nil)
	require.NoError(t, err)
	recent.Store(true)
	s.finds(ops.HoldingConsumed, prefixed(s, "queue PREFIX.hold-5"))
}

func TestFaultLongInspectHoldingQueuesThatStandStill(t *testing.T) {
	t.Parallel()
	s := siteWithIdleHolding(t, brokertest.Controlled(t))
	queues := s.ladder.HoldingQueues()
	deleteExchange("PREFIX.delivery")(s)
	s.putPlain(queues[0], time.Hour)
	s.putPlain(queues[0], 0)
	s.putPlain(queues[1], 0)
	stop := s.keepExpiring(queues[2], "0")
	s.until("it finds all three", func() bool {
		report, found := s.inspect(), map[string]ops.Code{}
		for _, f := range report.Findings {
			found[f.Object] = f.Code
		}
		return found["queue "+queues[0]] == ops.HoldingBlocked && *report.Holding[0].Ready == 2 &&
			found["queue "+queues[1]] == ops.DeadLettersStuck && report.Holding[1].Stuck == 1 &&
			found["queue "+queues[2]] == ops.DeadLettersStuck
	})
	stop()
	for _, queue := range queues[:3] {
		deleteQueue(queue)(s)
	}
	s.skipIfStoppedQueuesAreHidden()
	s.tellMember(queues[3], "stop")
	s.until("it finds the stopped queue", func() bool {
		return slices.ContainsFunc(s.inspect().Findings, func(f ops.Finding) bool {
			return f.Object == "queue "+queues[3] && (f.Code == ops.QueueNotRunning || f.Code == ops.NoMajority)
		})
	})
	s.tellMember(queues[3], "restart")
}

// keepExpiring sends a steady flow of ready messages through a holding queue until stop is called.
func (s *site) keepExpiring(queue, expiration string) (stop func()) {
	s.Helper()
	route, err := s.ladder.Route(0, boundDestination)
	require.NoError(s, err)
	ch := fixture.ChannelOn(s, s.conn)
	ctx, cancel := context.WithCancel(s.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
			assert.NoError(s, ch.Publish(queue, route.Key, false, false, amqp.Publishing{Expiration: expiration}))
		}
	})
	stop = func() { cancel(); running.Wait() }
	s.Cleanup(stop)
	return stop
}

func TestFaultInspectABusyHoldingQueue(t *testing.T) {
	t.Parallel()
	s := siteWithIdleHolding(t, brokertest.For(t).Broker)
	s.keepExpiring(s.ladder.HoldingQueues()[0], "50")
	for range 3 {
		s.until("it sees ready messages", func() bool {
			report := s.inspect()
			for _, f := range report.Findings {
				require.NotEqual(t, ops.HoldingBlocked, f.Code)
			}
			return *report.Holding[0].Ready > 0
		})
	}
}
