package operating_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/shelltest"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops"
)

// siteWithDeadLetter has a plain quorum queue with one message, which the queue "gone" has given up
// at its delivery limit. From RabbitMQ 4.3 on, the first return of that message deletes it.
func siteWithDeadLetter(t *testing.T, queue string) *site {
	t.Helper()
	s := newSite(t, brokertest.For(t).Broker, oneLevel)
	if version.Before(s.broker.Version(), 4, 0, 0) {
		t.Skip("a default delivery limit needs RabbitMQ 4")
	}
	const defaultLimit = 20
	s.durableQueue(queue, amqp.Table{"x-queue-type": "quorum"})
	s.durableQueue("gone", amqp.Table{"x-queue-type": "quorum", "x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue})
	s.publish("", "gone", amqp.Publishing{MessageId: soughtID})
	ch := fixture.ChannelOn(t, s.conn)
	for range defaultLimit + 1 {
		require.NoError(t, s.next(ch, "gone").Reject(true))
	}
	s.waitForDepth(queue, 1)
	_, err := ch.QueueDelete("gone", false, false, false)
	require.NoError(t, err)
	return s
}

// readings returns the error of each way to read a failed queue. All would put a dead letter back.
func readings(t *testing.T, o *ops.Operator, queue string) map[string]error {
	t.Helper()
	ctx := fixture.Unhurried(t)
	none := func(*ladder.Delivery) bool { return false }
	errs := map[string]error{}
	_, errs["list"] = o.ListFailed(ctx, queue, 1)
	_, errs["scan"] = o.ScanFailed(ctx, queue, none)
	_, errs["dry run"] = o.ReplayFailed(ctx, queue, nil, ops.DryRun())
	_, errs["replay of some"] = o.ReplayFailed(ctx, queue, none)
	_, errs["replay of all"] = o.ReplayFailed(ctx, queue, nil)
	_, errs["correction"] = o.CorrectFailed(ctx, queue, none, []byte("corrected"))
	_, errs["drop"] = o.DropFailed(ctx, queue, "test", none)
	return errs
}

func TestDeadLettersAreNotReadUnderTheDefaultLimit(t *testing.T) {
	t.Parallel()
	const queue = "work.dead"
	s := siteWithDeadLetter(t, queue)
	for name, err := range readings(t, s.operator, queue) {
		require.ErrorIs(t, err, ops.ErrDeliveryLimit, name)
		require.ErrorContains(t, err, "rabbitmqctl set_policy", name)
	}
	hidesPolicies := func(r *http.Request) bool { return !strings.Contains(r.URL.Path, "policies") }
	_, err := s.filtered(hidesPolicies).operator.ListFailed(fixture.Unhurried(t), queue, 1)
	require.ErrorIs(t, err, ops.ErrDeliveryLimit)

	s.operator = s.newOperator(func(c *ops.Config) { c.FailedQueues = []string{queue} })
	answer, _ := s.search()
	require.NotEmpty(t, answer.Gaps())
	assert.Regexp(t, "^work.dead: .*rabbitmqctl set_policy", answer.Gaps()[0].Gap)
	assert.Len(t, s.take(queue), 1, brokertest.LostOrEarly)
}

// operatorsWithoutAPI returns operators that can't see policies, and have not accepted that risk.
func (s *site) operatorsWithoutAPI() map[string]*ops.Operator {
	down := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	s.Cleanup(down.Close)
	return map[string]*ops.Operator{
		"missing": s.newOperator(func(c *ops.Config) { c.ManagementURL = "" }),
		"down":    s.newOperator(func(c *ops.Config) { c.ManagementURL = "http://user:password@" + down.Listener.Addr().String() }),
		"refused": s.filtered(func(*http.Request) bool { return false }).operator,
	}
}

// The name of the second queue looks harmless, but AMQP shows that no consumer has declared it.
func TestDeadLettersAreNotReadWithoutTheAPI(t *testing.T) {
	t.Parallel()
	for _, queue := range []string{"work.dead", "work.failed"} {
		s := siteWithDeadLetter(t, queue)
		for api, o := range s.operatorsWithoutAPI() {
			for name, err := range readings(t, o, queue) {
				require.ErrorContains(t, err, "AllowUnseenPolicies", "%s of %s, API %s", name, queue, api)
			}
		}
		assert.Len(t, s.take(queue), 1, brokertest.LostOrEarly)
	}
}

func TestOwnQueuesAreReadWithoutTheAPI(t *testing.T) {
	t.Parallel()
	s, ctx := newSite(t, brokertest.For(t).Broker, oneLevel), fixture.Unhurried(t)
	s.declareConsumers("mailer")
	s.putFailed("mailer", "1")
	s.park(1, "misspelt")
	for api, o := range s.operatorsWithoutAPI() {
		if api != "down" && !version.NackSkipsDeliveryLimit(s.broker.Version()) {
			continue // each read counts, and only an outage ends by itself
		}
		failed, err := o.ListFailed(ctx, "mailer", 1)
		require.NoError(t, err, api)
		assert.Len(t, failed, 1, api)
		parked, err := o.ListParked(ctx, 1)
		require.NoError(t, err, api)
		assert.Len(t, parked, 1, api)
		_, err = o.ListFailed(ctx, "misspelt", 1)
		require.ErrorIs(t, err, ladder.ErrTopologyMissing, api)
	}
}

func TestNothingIsReadUnderAPolicysLimit(t *testing.T) {
	t.Parallel()
	s, ctx := newSite(t, brokertest.For(t).Broker, oneLevel), fixture.Unhurried(t)
	setPolicy("queues", ".*", true, map[string]any{"delivery-limit": 2})(s)
	s.declareConsumers("mailer")
	_, err := s.operator.ListFailed(ctx, "mailer", 1)
	require.NoError(t, err, "an empty queue has nothing to lose")

	s.putFailed("mailer", "1")
	s.park(1, "misspelt")
	errs := readings(t, s.operator, "mailer")
	_, errs["replay of parked"] = s.operator.ReplayParked(ctx, nil, nil)
	_, errs["drop of parked"] = s.operator.DropParked(ctx, "test", nil)
	for name, err := range errs {
		require.ErrorIs(t, err, ops.ErrDeliveryLimit, name)
		require.ErrorContains(t, err, "operator policy harm", name)
	}
	s.waitForDepth("mailer.failed", 1)

	s.putNumbered(1, func(int) bool { return true })
	s.does(1)(s.operator.Realign(ctx, nil))
}

// Only one policy applies to a queue, so the printed one must keep the settings of the old one.
func TestFaultLongPrintedPoliciesLiftADeliveryLimit(t *testing.T) {
	t.Parallel()
	const queue = "work's (dead)"
	s, ctx := newSite(t, brokertest.Controlled(t), oneLevel), fixture.Unhurried(t)
	s.durableQueue(queue, amqp.Table{"x-queue-type": "quorum"})
	s.publish("", queue, amqp.Publishing{Headers: amqp.Table{ladder.HeaderFailureQueue: "work"}})
	s.putPolicy("team", "dead", 7, map[string]any{"delivery-limit": 5, "max-length": 1000})
	setPolicy("queues", ".*", true, map[string]any{"delivery-limit": 3, "message-ttl": 3_600_000})(s)

	_, err := s.operator.ListFailed(ctx, queue, 1)
	require.ErrorIs(t, err, ops.ErrDeliveryLimit)
	for _, command := range strings.Split(err.Error(), "`rabbitmqctl ")[1:] {
		command, _, _ = strings.Cut(command, "`")
		output, err := s.broker.Ctl(ctx, shelltest.Words(t, command)...)
		require.NoError(t, err, output)
	}
	listed, err := s.operator.ListFailed(ctx, queue, 1)
	require.NoError(t, err)
	assert.Len(t, listed, 1)
	const assertPolicies = `{ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(<<%q>>, queue, <<%q>>)),
		[2147483647, 1000, 3600000] = [rabbit_policy:get(K, Q) || K <- [<<"delivery-limit">>, <<"max-length">>, <<"message-ttl">>]].`
	assert.NoError(t, s.broker.Eval(ctx, fmt.Sprintf(assertPolicies, s.vhost, queue)))
}

func TestNoPolicyIsAdvisedAgainstAnArgument(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, oneLevel)
	s.durableQueue("work.failed", amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": 5})
	s.putFailed("work", "1")
	s.putPolicy("team", "work", 0, map[string]any{"delivery-limit": 3})
	_, err := s.operator.ListFailed(fixture.Unhurried(t), "work", 1)
	require.ErrorIs(t, err, ops.ErrDeliveryLimit)
	require.ErrorContains(t, err, "x-delivery-limit")
	assert.NotContains(t, err.Error(), "set_policy")
}
