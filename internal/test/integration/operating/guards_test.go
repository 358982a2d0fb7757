package operating_test

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops"
)

// This file tests how the operator treats the guards of auto-delete exchanges; see package route.

// guard adds a guard to an exchange, as a program does that is binding it.
func (s *site) guard(exchange string) {
	s.Helper()
	key := route.NewGuardKey()
	s.do(func(ch *amqp.Channel) error { return ch.ExchangeBind(exchange, key, exchange, false, nil) })
}

func (s *site) hasGuard(exchange string) bool {
	s.Helper()
	return slices.ContainsFunc(s.bindingsFrom(exchange), func(b management.Binding) bool { return route.IsGuardKey(b.Key) })
}

// addPod declares a short-lived queue, binds it, and returns its presence exchange.
func (s *site) addPod(queue string, destinations ...string) string {
	s.Helper()
	s.durableQueue(queue, shortLived())
	require.NoError(s, s.operator.Bind(fixture.Unhurried(s), queue, destinations...))
	return entry.Of(s.ladder.String(), queue).Presence()
}

func (s *site) skipUnlessGuarded() {
	s.Helper()
	if !version.MayBreakExchanges(s.broker.Version()) {
		s.Skip("this version of RabbitMQ needs no guards")
	}
}

func TestCleanDeletesExchangesThatOnlyAGuardKeeps(t *testing.T) {
	t.Parallel()
	s, ctx := newSmallSite(t), fixture.Unhurried(t)
	unbound := s.addPod("pod without destinations", "old")
	require.NoError(t, s.operator.Unbind(ctx, "pod without destinations", "old"))
	gone := []string{s.splitter(boundQueue), s.addPod("pod", "news"), unbound}
	s.durableQueue("stays", nil)
	require.NoError(t, s.operator.Bind(ctx, "stays", "orders"))
	staying := []string{s.splitter("stays"), s.addPod("pod-stays", "news")}
	for _, exchange := range slices.Concat(gone, staying) {
		s.guard(exchange)
	}
	s.healthy()

	inOrder(deleteQueue(boundQueue), deleteQueue("pod"), deleteQueue("pod without destinations"))(s)
	s.findsSaying(ops.Leftovers, "ladder "+s.ladder.String(), unbound)
	leastPermitted := s.newOperator(func(c *ops.Config) { c.Connection = fixture.Patient(s.user(ops.OperatorPermissions(s.ladder))) })
	cleaned, err := s.afterStatistics(leastPermitted, 0).Clean(ctx)
	require.NoError(t, err)
	assert.Subset(t, cleaned.Exchanges, gone)
	assert.Empty(t, cleaned.Bindings)
	assert.NotRegexp(t, boundQueue+`|\.pod |-[0-9a-f]{64}`, strings.Join(s.exchanges(), " ")+" ")
	assert.Subset(t, s.exchanges(), staying)
	assert.Equal(t, staying[1:], s.boundTo("news"))
	s.healthy()
}

func TestLeftoversNameAnExchangeThatOnlyAGuardKeeps(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t)
	presence := s.addPod("pod", boundDestination)
	s.guard(presence)
	s.guard(s.splitter(boundQueue))
	for queue, exchange := range map[string]string{"pod": presence, boundQueue: s.splitter(boundQueue)} {
		deleteQueue(queue)(s)
		s.findsSaying(ops.Leftovers, "ladder "+s.ladder.String(), exchange)
	}
}

// A program begins to bind the exchange between the two looks of Clean.
func TestCleanLeavesANewGuard(t *testing.T) {
	t.Parallel()
	s, ctx := newSmallSite(t), fixture.Unhurried(t)
	exchanges := []string{s.splitter(boundQueue), s.addPod("pod", "news")}
	for _, exchange := range exchanges {
		s.guard(exchange)
	}
	inOrder(deleteQueue(boundQueue), deleteQueue("pod"))(s)
	var looks atomic.Int64
	address, on := doctored(t, s.broker, rewrite{"/api/feature-flags", func(answer any) any {
		if looks.Add(1) == 2 {
			s.guard(exchanges[0])
			s.guard(exchanges[1])
		}
		return answer
	}})
	on.Store(true)
	cleaned, err := s.afterStatistics(s.newOperator(func(c *ops.Config) { c.ManagementURL = address }), 0).Clean(ctx)
	require.NoError(t, err)
	require.EqualValues(t, 2, looks.Load())
	for _, exchange := range exchanges {
		assert.NotContains(t, cleaned.Exchanges, exchange)
		assert.Len(t, s.bindingsFrom(exchange), 1, "the new guard of %s", exchange)
	}
}

func TestRemoveLeavesAnExchangeThatIsBeingBound(t *testing.T) {
	t.Parallel()
	s, ctx := newSmallSite(t), fixture.Unhurried(t)
	s.skipUnlessGuarded()
	splitter := s.splitter(boundQueue)
	// A program adds a guard right after each look at the splitter's bindings.
	address, on := doctored(t, s.broker, rewrite{"/api/exchanges/" + s.vhost + "/" + splitter + "/bindings/source", func(answer any) any {
		s.guard(splitter)
		return answer
	}})
	on.Store(true)
	o := hasty(s.newOperator(func(c *ops.Config) { c.ManagementURL = address }))
	require.ErrorContains(t, o.RemoveByForce(ctx), "programs keep binding exchange "+splitter)
	assert.True(t, s.hasGuard(splitter))

	on.Store(false)
	require.NoError(t, o.RemoveByForce(ctx), "the guards are left by cut connections")
	assert.NotContains(t, strings.Join(s.exchanges(), " "), s.ladder.String())
}

func TestRemoveDeletesAllAutoDeleteExchanges(t *testing.T) {
	t.Parallel()
	for name, permissions := range map[string]func(*ladder.Ladder) ops.Permissions{
		"all permissions":     func(*ladder.Ladder) ops.Permissions { return ops.Permissions{Configure: ".*", Write: ".*", Read: ".*"} },
		"none for the queues": func(l *ladder.Ladder) ops.Permissions { return ops.OperatorPermissions(l) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, ctx := newSmallSite(t), fixture.Unhurried(t)
			var destinations []string
			for i := range 20 {
				destinations = append(destinations, fmt.Sprint("d", i))
			}
			require.NoError(t, s.operator.Bind(ctx, boundQueue, destinations...))
			s.guard(s.addPod("pod", "news"))
			ch := fixture.ChannelOn(t, s.conn)
			exclusive, err := ch.QueueDeclare("", false, true, true, false, nil)
			require.NoError(t, err)
			require.NoError(t, s.ladder.BindTemporary(ctx, ch, exclusive.Name, destinations...))
			require.NoError(t, s.operator.With(ops.Intent{Note: "maintenance"}).PauseFor(ctx, boundQueue, time.Hour))

			o := s.newOperator(func(c *ops.Config) { c.Connection = fixture.Patient(s.user(permissions(s.ladder))) })
			require.NoError(t, hasty(o).RemoveByForce(ctx))
			assert.NotContains(t, strings.Join(s.exchanges(), " "), s.ladder.String())
			assert.Zero(t, s.depth(exclusive.Name), "the queue stays")
		})
	}
}
