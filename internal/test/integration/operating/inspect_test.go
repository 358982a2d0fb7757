package operating_test

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"net/url"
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
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops"
)

func TestReportOfAHealthyLadder(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	for name, config := range map[string]ladder.Config{
		"quorum": fixture.Slow(), "classic": fixture.Slow(classic), "default": {}, "other name": {Name: "a/b ?#%", Levels: 3, Unit: time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, broker, config, func(c *ops.Config) { c.Destinations = []string{boundDestination} })
			s.healthy()
			top := s.ladder.Config().Levels - 1
			route, err := s.ladder.Route(s.ladder.Config().Unit<<top, boundDestination)
			require.NoError(t, err)
			stamp := time.Now().Truncate(time.Second)
			s.publish(route.Exchange, route.Key, amqp.Publishing{Timestamp: stamp})
			s.publish(route.Exchange, route.Key, amqp.Publishing{Timestamp: stamp})
			var report *ops.Report
			s.until("both wait", func() bool { report = s.inspect(); return report.Waiting == 2 })
			assert.Empty(t, report.Findings)
			assert.Empty(t, report.Unseen)
			assert.Equal(t, s.ladder.String(), report.Ladder)
			assert.Equal(t, s.vhost, report.VHost)
			assert.Equal(t, broker.Version(), report.Broker.Version)
			assert.NotEmpty(t, report.Broker.Cluster)
			assert.NotEmpty(t, report.Broker.FeatureFlags)
			require.Len(t, report.Levels, top+1)
			for k, level := range report.Levels {
				assert.Equal(t, k, level.K)
				assert.Equal(t, s.ladder.Level(k), level.Queue)
				assert.True(t, level.Exists)
				assert.Equal(t, s.ladder.Config().Unit<<k, level.Wait)
				require.NotNil(t, level.TTL)
				assert.Equal(t, level.Wait, *level.TTL)
				require.NotNil(t, level.Ready)
				want := int64(0)
				if k == top {
					want = 2
				}
				assert.Equal(t, want, *level.Ready)
				assert.NotEmpty(t, level.Leader)
			}
			assert.True(t, report.Parking.Exists)
			require.NotNil(t, report.Parking.Ready)
			assert.Zero(t, *report.Parking.Ready)
			require.Len(t, report.Destinations, 1)
			d := report.Destinations[0]
			assert.Equal(t, boundDestination, d.Destination)
			assert.Equal(t, boundQueue, d.Target)
			assert.False(t, d.ToExchange)
			if s.ladder.Config().QueueType == ladder.Classic {
				s.until("it tells the age of the oldest", func() bool {
					oldest := s.inspect().Levels[top].Oldest
					return oldest != nil && oldest.Equal(stamp)
				})
			} else {
				require.Len(t, report.Levels[0].Members, 1)
				assert.Equal(t, report.Levels[0].Members, report.Levels[0].Online)
			}
			_, err = json.Marshal(report)
			require.NoError(t, err)
		})
	}
}

func TestGlance(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow(), func(c *ops.Config) { c.FailedQueues = []string{"inbox.dead", "not-there"} })
	unlimited := amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": int64(math.MaxInt32)}
	queueLike(failedQueue, unlimited)(s)
	queueLike("inbox.dead", amqp.Table{"x-queue-type": "quorum"})(s)
	hasDefaultLimit := version.AtLeast(s.broker.Version(), 4, 0, 0)
	queueLike("foreign.failed", unlimited)(s) // its queue is not bound here
	queueLike("foreign", nil)(s)
	top := s.ladder.Level(s.ladder.Config().Levels - 1)
	for queue, n := range map[string]int{failedQueue: 1, "inbox.dead": 2, "foreign.failed": 1, top: 3, s.ladder.ParkingQueue(): 4} {
		for range n {
			s.publish("", queue, amqp.Publishing{})
		}
	}
	blind := s.newOperator(withoutAPI)
	for o, failed := range map[*ops.Operator][]ops.FailedQueue{
		s.operator: {{Queue: "inbox.dead", Ready: 2, Limited: hasDefaultLimit}, {Queue: failedQueue, Ready: 1}}, blind: nil,
	} {
		s.until("it has counted all", func() bool {
			report, err := o.Glance(testwait.Context(t))
			require.NoError(t, err)
			require.Empty(t, report.Findings)
			require.Equal(t, o == blind, report.Parking.Limited, "only the API tells")
			return assert.ObjectsAreEqual(failed, report.FailedQueues) && report.Waiting == 3 && *report.Parking.Ready == 4
		})
	}
	report, err := s.operator.Glance(testwait.Context(t))
	require.NoError(t, err)
	require.Equal(t, []string{"the failed queue not-there: it does not exist"}, report.Unseen)
	setPolicy("queues", "", false, map[string]any{"delivery-limit": 1000})(s)
	report, err = s.operator.Glance(testwait.Context(t))
	require.NoError(t, err)
	require.True(t, report.Parking.Limited && report.FailedQueues[1].Limited, "the policy counts at once")
}

func TestALadderThatIsNotThere(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	s.do(func(ch *amqp.Channel) error { return s.ladder.Remove(testwait.Context(t), ch, ladder.Force()) })
	for _, o := range []*ops.Operator{s.operator, s.newOperator(withoutAPI)} {
		report, err := o.Inspect(testwait.Context(t))
		require.NoError(t, err)
		require.Len(t, report.Findings, 1)
		assert.Equal(t, ops.LadderMissing, report.Findings[0].Code)
		assert.Equal(t, ops.Error, report.Findings[0].Severity)
		assert.Equal(t, "ladder "+s.ladder.String(), report.Findings[0].Object)
		assert.False(t, report.Levels[0].Exists)
		assert.False(t, report.Parking.Exists)
	}
}

func TestWithoutTheManagementAPI(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	alone := s.newOperator(withoutAPI)
	unreachable := s.newOperator(func(c *ops.Config) { c.ManagementURL = "http://127.0.0.1:1" })
	for _, o := range []*ops.Operator{alone, unreachable} {
		report, err := o.Inspect(testwait.Context(t))
		require.NoError(t, err)
		assert.Empty(t, slices.DeleteFunc(report.Findings, func(f ops.Finding) bool { return o == unreachable && f.Code == ops.ManagementUnreachable }))
		require.Len(t, report.Unseen, 1)
		assert.Contains(t, report.Unseen[0], "bindings")
		assert.Equal(t, s.broker.Version(), report.Broker.Version)
		assert.Nil(t, report.Destinations)
		assert.True(t, report.Levels[0].Exists)
		require.NotNil(t, report.Levels[0].Ready)
	}
	route, err := s.ladder.Route(0, "nobody")
	require.NoError(t, err)
	s.publish(route.Exchange, route.Key, amqp.Publishing{})
	inOrder(deleteQueue("PREFIX.level-01"), queueLike("PREFIX.level-01", amqp.Table{"x-queue-type": "quorum", "x-message-ttl": int64(1000)}),
		deleteQueue("PREFIX.level-03"), deleteExchange("PREFIX.level-02"))(s)
	report, err := alone.Inspect(testwait.Context(t))
	require.NoError(t, err)
	got := map[ops.Code]string{}
	for _, f := range report.Findings {
		got[f.Code] = f.Object
	}
	assert.Equal(t, map[ops.Code]string{
		ops.QueueDifferent: "queue " + s.ladder.Level(1), ops.QueueMissing: "queue " + s.ladder.Level(3),
		ops.ExchangeMissing: "exchange " + s.ladder.Level(2), ops.ParkingNotEmpty: "queue " + s.ladder.ParkingQueue(),
	}, got)
}

// If only AMQP is available and the user lacks a permission, the report does not assume that all is
// well.
func TestAUserWhoMayLookAtNothing(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	s := newSite(t, broker, fixture.Slow())
	user := fmt.Sprintf("user-%d", time.Now().UnixNano())
	require.NoError(t, broker.AddUser(testwait.Context(t), user, "secret", s.vhost, "^$", "^$", "^$"))
	t.Cleanup(func() { assert.NoError(t, broker.DeleteUser(context.Background(), user)) })
	s.operator = s.newOperator(withoutAPI, func(c *ops.Config) {
		c.Connection = fixture.ConnectionTo(broker.UserURL(user, "secret", s.vhost))
	})
	report := s.inspect()
	require.Len(t, report.Findings, 1)
	assert.Equal(t, ops.AccessRefused, report.Findings[0].Code)
	topology := s.ladder.Topology()
	n := len(topology.Exchanges) + len(topology.Queues)
	assert.Contains(t, report.Findings[0].Problem, fmt.Sprintf("%d of %d objects", n, n))
	var findings *ops.FindingsError
	require.ErrorAs(t, s.operator.Verify(testwait.Context(t), ops.Error), &findings)
	s.operator = s.newOperator(withoutAPI)
	assert.Empty(t, s.inspect().Findings)
}

// The report names what the user may not see, and covers the rest.
func TestUsersWhoMayNotSeeAll(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	s := newSite(t, broker, fixture.Slow())
	operator := func(tags, configure, write, read string) *ops.Operator {
		user := fmt.Sprintf("user-%d", time.Now().UnixNano())
		require.NoError(t, broker.AddTaggedUser(testwait.Context(t), user, "p?ss", tags, s.vhost, configure, write, read))
		t.Cleanup(func() { assert.NoError(t, broker.DeleteUser(context.Background(), user)) })
		address, err := url.Parse(broker.ManagementURL())
		require.NoError(t, err)
		address.User = url.UserPassword(user, "p?ss")
		return s.newOperator(func(c *ops.Config) {
			c.Connection, c.ManagementURL = fixture.ConnectionTo(broker.UserURL(user, "p?ss", s.vhost)), address.String()
		})
	}
	for tags, unseen := range map[string]string{"": "bindings", "management": "which nodes run", "administrator": ""} {
		report, err := operator(tags, ".*", ".*", ".*").Inspect(testwait.Context(t))
		require.NoError(t, err, tags)
		assert.Empty(t, slices.DeleteFunc(report.Findings, func(f ops.Finding) bool { return tags == "" && f.Code == ops.ManagementUnreachable }), tags)
		if unseen == "" {
			assert.Empty(t, report.Unseen, tags)
			continue
		}
		assert.Contains(t, fmt.Sprint(report.Unseen), unseen, tags)
		assert.Contains(t, fmt.Sprint(report.Unseen), "it needs a user with the tag", tags)
	}
	report, err := operator("monitoring", ".*", ".*", ".*").Inspect(testwait.Context(t))
	require.NoError(t, err)
	assert.Empty(t, report.Findings)
	assert.NotNil(t, report.Destinations)
	for _, u := range report.Unseen { // RabbitMQ 3.10 shows them only to administrators
		assert.Contains(t, u, "feature flags")
	}
	report, err = operator("monitoring", "", "", "").Inspect(testwait.Context(t))
	require.NoError(t, err)
	assert.Empty(t, report.Findings)
}

// Inspect requests only the ladder's objects, however many others the broker has.
func TestInspectAmongManyQueues(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	address, on := doctored(t, broker, rewrite{"/api/", func(answer any) any {
		assert.NotContains(t, fmt.Sprint(answer), "other.")
		return answer
	}})
	s := newSite(t, broker, fixture.Slow(), func(c *ops.Config) { c.ManagementURL = address })
	s.do(func(ch *amqp.Channel) error {
		for i := range 150 {
			if _, err := ch.QueueDeclare(fmt.Sprintf("other.%d", i), true, false, false, false, nil); err != nil {
				return err
			}
		}
		return nil
	})
	on.Store(true)
	s.healthy()
}

func TestInspectShowsSomeOfWhatIsParked(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	for name, config := range map[string]ladder.Config{"quorum": fixture.Slow(), "classic": fixture.Slow(classic)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, broker, config)
			const parked = 7
			route, err := s.ladder.Route(0, "nobody")
			require.NoError(t, err)
			for i := range parked {
				s.publish(route.Exchange, route.Key, amqp.Publishing{MessageId: fmt.Sprint(i), Body: []byte("body")})
			}
			// RabbitMQ 4 by default drops a message that was requeued 20 times.
			for range 25 {
				var report *ops.Report
				s.until("it shows some", func() bool { // requeuing takes a moment on a busy machine
					report = s.inspect()
					require.Empty(t, report.Unseen)
					return len(report.Parking.Sample) == 5
				})
				for i, p := range report.Parking.Sample {
					assert.Equal(t, fmt.Sprint(i), p.MessageID)
					assert.Equal(t, "nobody", p.Destination)
					assert.Equal(t, 4, p.Size)
				}
			}
			listed, err := s.operator.ListParked(testwait.Context(t), 100)
			require.NoError(t, err)
			assert.Len(t, listed, parked)

			setPolicy("queues", "parking$", false, map[string]any{"delivery-limit": 1000})(s)
			blind := s.beside(config, withoutAPI)
			if config.QueueType == ladder.Classic {
				assert.Len(t, s.inspect().Parking.Sample, 5, "it has no such limit")
				assert.Len(t, blind.inspect().Parking.Sample, 5)
				return
			}
			s.finds(ops.PolicyDeliveryLimit, "policy harm")
			report := s.inspect()
			assert.Empty(t, report.Parking.Sample)
			assert.Len(t, report.Unseen, 1)
			report = blind.inspect()
			assert.Empty(t, report.Parking.Sample)
			assert.Contains(t, strings.Join(report.Unseen, "\n"), "a sample of the parked messages")
		})
	}
}

func TestInspectShowsParkedMessagesOfASibling(t *testing.T) {
	t.Parallel()
	old := newSite(t, brokertest.For(t).Broker, fixture.Slow(classic))
	old.park(7, "misspelt")
	fixture.WaitForCount(t, old.url, old.ladder.ParkingQueue(), 7)
	for _, stranger := range []string{"ladder.eu.4x10m.parking", "other.4x10m.parking", "ladder.99x1s.parking"} {
		queueLike(stranger, nil)(old)
	}
	finding, report := old.beside(ladder.Config{}).reports(ops.OtherGeometry, "ladder ladder.4x10m", "It holds 7 messages in its parking queue")
	assert.Regexp(t, "`ladder "+holdingFlag+"migrate --from-levels 4 --from-unit 10m0s --from-queue-type classic`", finding.Remedy)
	require.Len(t, report.Siblings, 1)
	assert.Equal(t, old.ladder.Config(), report.Siblings[0].Ladder.Config())
	require.Len(t, report.Siblings[0].Parking.Sample, 5)
	assert.Equal(t, "misspelt", report.Siblings[0].Parking.Sample[0].Destination)
	fixture.WaitForCount(t, old.url, old.ladder.ParkingQueue(), 7)

	assert.NotContains(t, old.beside(ladder.Config{Levels: 2}).finds(ops.OtherGeometry, "").Remedy, "migrate", "its horizon is too short")

	queueLike("ladder.20x1s.parking", nil)(old)
	old.publish("", "ladder.20x1s.parking", amqp.Publishing{})
	old.beside(ladder.Config{}, withoutAPI).findsSaying(ops.OtherGeometry, "ladder ladder.20x1s", "It holds 1 message")
}
