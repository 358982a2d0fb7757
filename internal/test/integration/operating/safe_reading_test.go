package operating_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops"
)

func (s *site) takeNumbers(n int) (numbers []int) {
	s.waitForDepth(s.ladder.Level(0), n)
	for _, d := range s.take(s.ladder.Level(0)) {
		i, err := strconv.Atoi(d.MessageId)
		require.NoError(s, err)
		numbers = append(numbers, i)
	}
	require.Len(s, numbers, n)
	return numbers
}

// Only the first message of a level can expire, so a message behind a younger one is late.
func TestCancelledRealignKeepsTheOrderOfALevel(t *testing.T) {
	t.Parallel()
	const n = 600
	s := newSite(t, brokertest.For(t).Broker, oneLevel)
	s.putNumbered(n, func(int) bool { return true })
	ctx, cancel := context.WithCancel(fixture.Unhurried(t))
	defer cancel()
	result, err := s.operator.Realign(ctx, func(r ops.Result) {
		if r.Done >= 100 {
			cancel()
		}
	})
	require.ErrorIs(t, err, context.Canceled)
	s.inspect() // its look at the first message must not change the order either
	for place, i := range s.takeNumbers(n) {
		require.Equal(t, (place+result.Done)%n, i)
	}
}

func TestMessagesThatStayKeepTheirOrder(t *testing.T) {
	t.Parallel()
	const n = 1500
	for _, queueType := range []ladder.QueueType{ladder.Quorum, ladder.Classic} {
		s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 1, Unit: time.Hour, QueueType: queueType})
		s.putNumbered(n, func(i int) bool { return i%5 == 1 })
		result, err := s.operator.Realign(fixture.Unhurried(t), nil)
		require.NoError(t, err)
		require.Equal(t, n/5*4, result.Kept)
		ctx, cancel := context.WithCancel(fixture.Unhurried(t))
		interrupted, err := s.operator.Realign(ctx, func(ops.Result) { cancel() })
		require.ErrorIs(t, err, context.Canceled)
		require.Less(t, interrupted.Kept, result.Kept, "the pass ends among the requeued messages")
		assert.IsIncreasing(t, s.takeNumbers(n)[:result.Kept], queueType)
	}
}

// A message that leaves the level during a pass must not make the pass search through its copies.
func TestScanEndsWhenOnlyCopiesAreLeft(t *testing.T) {
	t.Parallel()
	const n = 300
	s, batches := newSite(t, brokertest.For(t).Broker, oneLevel), 0
	s.putNumbered(n, func(int) bool { return true })
	result, err := s.operator.ScanDelayed(fixture.Unhurried(t), ops.ScanConfig{Progress: func(ops.Result) {
		batches++
		if batches == 1 {
			_, _, err := fixture.ChannelOn(t, s.conn).Get(s.ladder.Level(0), true)
			require.NoError(t, err)
		}
	}}, func(ops.Delayed) {})
	s.does(n-1)(result, err)
	assert.Regexp(t, `at least \d+ of the 3\d\d messages`, result.Unseen[0])
	assert.Equal(t, 3, batches)
}

func TestLevelsAreNotFailedQueues(t *testing.T) {
	t.Parallel()
	s, ctx := newSite(t, brokertest.For(t).Broker, oneLevel), fixture.Unhurried(t)
	for _, name := range []string{
		s.ladder.Level(0), s.ladder.HoldingQueues()[0], s.ladder.EntryQueue(boundQueue), s.ladder.StoppedQueue(),
		"other.25x1s.level-07", ladder.NServiceBusV2().Level(3), "celery_delayed_3", "shop_celery_delayed_27",
	} {
		_, err := s.operator.ListFailed(ctx, name, 1)
		require.ErrorIs(t, err, ladder.ErrInvalidConfig, name)
		_, err = s.operator.ReplayFailed(ctx, name, nil)
		require.ErrorIs(t, err, ladder.ErrInvalidConfig, name)
		_, err = s.operator.DropFailed(ctx, name, "test", nil)
		require.ErrorIs(t, err, ladder.ErrInvalidConfig, name)
	}
}

// A move reads the levels several times, which would use up the limit of a message that stays.
func TestMoveStopsAtADeliveryLimit(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, oneLevel)
	setPolicy("queues", "level", false, map[string]any{"delivery-limit": 1})(s)
	s.publish(s.ladder.Level(0), "1.unbound", amqp.Publishing{})
	_, err := hasty(s.operator).Move(fixture.Unhurried(t), newSite(t, s.broker, oneLevel).operator, nil)
	if version.Before(s.broker.Version(), 4, 3, 0) {
		require.ErrorIs(t, err, ops.ErrDeliveryLimit)
	}
	s.waitForDepth(s.ladder.Level(0), 1)
}

// withBrokerTime makes the management API report another time.
func (s *site) withBrokerTime(now func() time.Time) func(*ops.Config) {
	api, err := url.Parse(s.broker.ManagementURL())
	require.NoError(s, err)
	proxy := httputil.NewSingleHostReverseProxy(api)
	proxy.ModifyResponse = func(r *http.Response) error {
		r.Header.Set("Date", now().UTC().Format(http.TimeFormat))
		return nil
	}
	server := httptest.NewServer(proxy)
	s.Cleanup(server.Close)
	return func(c *ops.Config) {
		c.ManagementURL = strings.Replace(server.URL, "://", "://"+api.User.String()+"@", 1)
	}
}

func TestRealignAllowsForTheClockAndAddsNoSlack(t *testing.T) {
	t.Parallel()
	const ahead, unit = 800 * time.Millisecond, 10 * time.Millisecond
	s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 19, Unit: unit, Slack: 0.25})
	due := time.UnixMilli(time.Now().Add(50 * time.Minute).UnixMilli())
	s.publishIn(time.Hour, boundDestination, amqp.Publishing{Headers: amqp.Table{ladder.HeaderNotBefore: due.UnixMilli()}})
	var sent time.Time
	o := s.newOperator(s.withBrokerTime(func() time.Time { return time.Now().Add(-ahead) }))
	_, err := o.Realign(fixture.Unhurried(t), func(ops.Result) { sent = time.Now() })
	require.NoError(t, err)
	d := s.take(s.ladder.Level(18))[0]
	units, _, err := s.ladder.ParseKey(d.RoutingKey)
	require.NoError(t, err)
	assert.WithinRange(t, sent.Add(time.Duration(units)*unit), due.Add(ahead), due.Add(time.Minute), brokertest.LostOrEarly)
	assert.Equal(t, amqp.Table{ladder.HeaderNotBefore: due.UnixMilli()}, d.Headers)
}
