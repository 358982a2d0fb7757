package operating_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops"
)

const (
	boundDestination = "email.delivery"
	boundQueue       = "inbox"
)

// A site is a declared ladder in its own virtual host, with one bound destination.
type site struct {
	testing.TB
	broker     *brokertest.Broker
	url, vhost string
	ladder     *ladder.Ladder
	operator   *ops.Operator
	conn       *amqp.Connection
}

// newSite declares the ladder of a configuration in a virtual host of its own.
func newSite(tb testing.TB, broker *brokertest.Broker, config ladder.Config, change ...func(*ops.Config)) *site {
	tb.Helper()
	return newSiteIn(tb, broker, broker.VHost(tb), config, change...)
}

// newSiteIn declares the ladder of a configuration in the virtual host of a URL.
func newSiteIn(tb testing.TB, broker *brokertest.Broker, address string, config ladder.Config, change ...func(*ops.Config)) *site {
	tb.Helper()
	s := &site{TB: tb, broker: broker, url: address}
	uri, err := amqp.ParseURI(s.url)
	require.NoError(tb, err)
	s.vhost = uri.Vhost
	s.ladder = fixture.MustLadder(tb, config)
	s.conn, err = amqp.Dial(s.url)
	require.NoError(tb, err)
	tb.Cleanup(func() { _ = s.conn.Close() })
	s.declare()
	s.operator = s.newOperator(change...)
	return s
}

// beside returns another ladder in the virtual host of a site. It is not declared yet.
func (s *site) beside(config ladder.Config, change ...func(*ops.Config)) *site {
	s.Helper()
	other := *s
	other.ladder = fixture.MustLadder(s, config)
	other.operator = other.newOperator(change...)
	return &other
}

func (s *site) newOperator(change ...func(*ops.Config)) *ops.Operator {
	s.Helper()
	config := ops.Config{Ladder: s.ladder, Connection: fixture.Patient(s.url), ManagementURL: s.broker.ManagementURL()}
	for _, c := range change {
		c(&config)
	}
	o, err := ops.New(config)
	require.NoError(s, err)
	s.Cleanup(o.Close)
	return o
}

// holdingFlag matches the flag that suggested commands have with LADDER_HOLDING=on.
const holdingFlag = `(--max-holding-delay \S+ )?`

// withoutAPI is for a user who has no management API, and accepts the risk.
func withoutAPI(c *ops.Config) {
	c.ManagementURL = ""
	c.AllowUnseenPolicies = true
}

// declare declares the ladder and a bound queue.
func (s *site) declare() {
	s.Helper()
	ctx := fixture.Unhurried(s)
	fixture.Declaring(s, s.url, func(ch *amqp.Channel) error {
		if err := s.ladder.Declare(ctx, ch); err != nil {
			return err
		}
		if _, err := ch.QueueDeclare(boundQueue, true, false, false, false, amqp.Table{"x-queue-type": string(s.ladder.Config().QueueType)}); err != nil {
			return err
		}
		return s.ladder.Bind(ctx, ch, boundQueue, boundDestination)
	})
}

// do calls f with a new channel.
func (s *site) do(f func(*amqp.Channel) error) {
	s.Helper()
	ch, err := s.conn.Channel()
	require.NoError(s, err)
	require.NoError(s, f(ch))
	require.NoError(s, ch.Close())
}

// publish publishes a message into the ladder and waits for the confirm.
func (s *site) publish(exchange, key string, msg amqp.Publishing) {
	s.Helper()
	s.do(func(ch *amqp.Channel) error {
		if err := ch.Confirm(false); err != nil {
			return err
		}
		msg.DeliveryMode = amqp.Persistent
		confirm, err := ch.PublishWithDeferredConfirm(exchange, key, false, false, msg)
		if err != nil {
			return err
		}
		ack, err := confirm.WaitContext(testwait.Context(s))
		require.True(s, ack)
		return err
	})
}

// collect starts to collect the messages of the bound queue.
func (s *site) collect() *fixture.Arrivals {
	s.Helper()
	return fixture.Collect(s, fixture.ChannelOn(s, s.conn), s.ladder, boundQueue)
}

// tellMember tells the only member of a quorum queue to "stop" or to "restart".
func (s *site) tellMember(queue, call string) {
	s.Helper()
	// On RabbitMQ 3.10, the dead-letter worker of a stopped member crashes until all workers end.
	const endWorker = `[supervisor:terminate_child(rabbit_fifo_dlx_sup, P) || {_, P, _, _} <- supervisor:which_children(rabbit_fifo_dlx_sup),
		(catch element(2, sys:get_state(P))) == amqqueue:get_name(Q)], `
	code := endWorker + "ok = ra:" + call + "_server(quorum_queues, Member)"
	if call == "restart" {
		// The new worker also crashes if its queue is deleted during the election, so wait for a leader.
		code += ", {ok, _, _} = ra:members(Member, 60000)"
	}
	s.withMember(queue, code)
}

// skipIfStoppedQueuesAreHidden skips the rest of a test that expects a finding for a stopped member.
func (s *site) skipIfStoppedQueuesAreHidden() {
	s.Helper()
	if version.HidesStoppedQueues(s.broker.Version()) {
		s.Skip("on RabbitMQ 3.13 and 4.0, the management API does not show that a quorum queue has stopped on a running node")
	}
}

// withMember runs Erlang code on the broker, with the only member of a quorum queue in Member.
func (s *site) withMember(queue, code string) {
	s.Helper()
	err := s.broker.Eval(testwait.Context(s), fmt.Sprintf(
		`{ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(<<%q>>, queue, <<%q>>)), Member = amqqueue:get_pid(Q), %s.`,
		s.vhost, queue, code))
	require.NoError(s, err)
}

// exchanges lists the exchanges of the virtual host.
func (s *site) exchanges() []string {
	s.Helper()
	all, err := s.broker.Exchanges(testwait.Context(s), s.vhost)
	require.NoError(s, err)
	return all
}

func (s *site) inspect() *ops.Report {
	s.Helper()
	r, err := s.operator.Inspect(testwait.Context(s))
	require.NoError(s, err)
	return r
}

// healthy waits until an inspection finds nothing.
func (s *site) healthy() {
	s.Helper()
	var report *ops.Report
	s.until("it finds nothing", func() bool {
		report = s.inspect()
		return len(report.Findings) == 0
	})
	require.Empty(s, report.Unseen)
}

// finds waits until an inspection has a finding, and returns it. Statistics and policies take some
// seconds to appear.
func (s *site) finds(code ops.Code, object string) ops.Finding {
	s.Helper()
	return s.findsSaying(code, object, "")
}

func (s *site) findsSaying(code ops.Code, object, says string) (found ops.Finding) {
	s.Helper()
	found, _ = s.reports(code, object, says)
	return found
}

// reports is like findsSaying, but also returns the report.
func (s *site) reports(code ops.Code, object, says string) (found ops.Finding, report *ops.Report) {
	s.Helper()
	s.until(fmt.Sprintf("it finds %s of %q, saying %q", code, object, says), func() bool {
		report = s.inspect()
		i := slices.IndexFunc(report.Findings, func(f ops.Finding) bool {
			return f.Code == code && (object == "" || f.Object == object) && strings.Contains(f.Problem, says)
		})
		if i >= 0 {
			found = report.Findings[i]
		}
		return i >= 0
	})
	return found, report
}

// until waits until holds returns true; see testwait.Poll.
func (s *site) until(what string, holds func() bool) {
	s.Helper()
	if !testwait.Poll(3*testwait.Limit, holds) {
		require.Fail(s, "not in time: "+what, "the last inspection: %+v", s.inspect().Findings)
	}
}

// afterStatistics waits until the management API has numbers for all queues, and these add up to a
// number of messages. It returns a copy of an operator that does not wait for newer ones. Tests of
// that wait must use the operator itself. If queues are named, only their messages count.
func (s *site) afterStatistics(o *ops.Operator, messages int64, only ...string) *ops.Operator {
	s.Helper()
	api, err := management.New(management.Config{URL: s.broker.ManagementURL(), Timeout: testwait.Limit})
	require.NoError(s, err)
	defer api.Close()
	queues, err := s.broker.Queues(testwait.Context(s), s.vhost)
	require.NoError(s, err)
	s.until(fmt.Sprintf("the statistics show %d messages", messages), func() bool {
		var sum int64
		for _, name := range queues {
			q, err := api.Queue(testwait.Context(s), s.vhost, name)
			if errors.Is(err, management.ErrNotFound) { // it was temporary
				continue
			}
			require.NoError(s, err)
			if q.Messages == nil {
				return false
			}
			if len(only) == 0 || slices.Contains(only, name) {
				sum += *q.Messages
			}
		}
		return sum == messages
	})
	return hasty(o)
}

// hasty returns a copy of an operator that does not wait for newer statistics.
func hasty(o *ops.Operator) *ops.Operator { return inside.Of(o).WithStatisticsWait(o, 0) }

// assertCanary checks that each of a canary's messages arrived once and on time.
func assertCanary(tb testing.TB, report *ops.CanaryReport) {
	tb.Helper()
	assert.Zero(tb, report.Early, brokertest.LostOrEarly+"%+v", report)
	assert.True(tb, report.OK(), "%+v", report)
}

// newSmallSite returns a site that is quick to declare.
func newSmallSite(t *testing.T, change ...func(*ops.Config)) *site {
	t.Helper()
	return newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 1, Unit: time.Second}, change...)
}

// deployedWithHolding returns a site with holding queues. Its ladder asks for them, but that of its
// operator does not, because operations must handle the holding queues of other programs.
func deployedWithHolding(t *testing.T, config ladder.Config) *site {
	t.Helper()
	s := newSite(t, brokertest.For(t).Broker, fixture.WithHolding(config))
	brokertest.UseHolding(t, s.url)
	require.NoError(t, s.operator.Declare(fixture.Unhurried(t)))
	s.operator = s.beside(config).operator
	return s
}

func (s *site) passiveHolder() *ladder.Publisher {
	s.Helper()
	return fixture.HoldingPublisher(s, s.ladder, ladder.PublisherConfig{Connection: fixture.Patient(s.url), Passive: true})
}

// withoutStandIn returns a site with holding queues in which ready messages stay ready.
func withoutStandIn(t *testing.T) *site {
	t.Helper()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	brokertest.UseLevels(t, s.url)
	s.do(func(ch *amqp.Channel) error { return s.ladder.DeclareHolding(fixture.Unhurried(t), ch) })
	return s
}
