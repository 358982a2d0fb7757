package operating_test

import (
	"context"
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

func TestCanary(t *testing.T) {
	t.Parallel()
	const unit = 500 * time.Millisecond
	for name, config := range map[string]ladder.Config{
		"quorum": {Levels: 6, Unit: unit}, "classic": {Levels: 6, Unit: unit, QueueType: ladder.Classic}, "slack": {Levels: 6, Unit: unit, Slack: 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, brokertest.For(t).Broker, config)
			report, err := s.operator.Canary(testwait.Context(t), ops.CanaryConfig{MaxDelay: 20 * unit, Random: 5})
			require.NoError(t, err)
			assertCanary(t, report)
			require.Len(t, report.Probes, 5+5) // one for each level, and random ones
			levels := map[int]bool{}
			for i, p := range report.Probes {
				assert.Equal(t, 1, p.Arrived)
				assert.GreaterOrEqual(t, p.Lateness, time.Duration(0), brokertest.LostOrEarly)
				assert.LessOrEqual(t, p.Delay, 20*unit)
				assert.Positive(t, p.Hops)
				if i > 0 {
					assert.GreaterOrEqual(t, p.Delay, report.Probes[i-1].Delay)
				}
				levels[p.Level] = true
			}
			assert.Equal(t, map[int]bool{-1: true, 0: true, 1: true, 2: true, 3: true, 4: true}, levels)
			s.healthy()
			assert.Len(t, s.inspect().Destinations, 1, "nothing is left behind")
		})
	}
}

// Each level gets its message, even if sending takes longer than the message's delay.
func TestCanaryOverASlowConnection(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 3, Unit: time.Millisecond})
	proxy, through := brokertest.Proxied(t, s.url)
	proxy.Slow(brokertest.Downstream, 1000)
	o := s.newOperator(func(c *ops.Config) { c.Connection = fixture.Patient(through) })
	report, err := o.Canary(testwait.Context(t), ops.CanaryConfig{Random: -1, Tolerance: testwait.Limit / 2})
	require.NoError(t, err)
	assertCanary(t, report)
	require.Len(t, report.Probes, 3)
	for k, p := range report.Probes {
		assert.Equal(t, k, p.Level, "%+v", p)
	}
}

func TestCanaryFindsWhatIsLostAndEarly(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 3, Unit: time.Second})
	config := ops.CanaryConfig{MaxDelay: 4 * time.Second, Random: -1, Tolerance: 3 * time.Second}
	setPolicy("queues", "level-02$", false, map[string]any{"message-ttl": 200})(s)
	s.finds(ops.PolicyTTL, "")
	require.Eventually(t, func() bool {
		report, err := s.operator.Canary(testwait.Context(t), config)
		require.NoError(t, err)
		require.Len(t, report.Probes, 3)
		return report.Early == 1 && report.Probes[2].Lateness < -time.Second && report.Lost == 0
	}, testwait.Limit, time.Millisecond)
	deletePolicy(false)(s)
	s.healthy()

	unbind("PREFIX.level-01", "PREFIX.level-01", "*.1.#")(s)
	report, err := s.operator.Canary(testwait.Context(t), config)
	require.NoError(t, err)
	assert.Equal(t, 1, report.Lost, "%+v", report)
	assert.False(t, report.OK())
	assert.Zero(t, report.Probes[1].Arrived)
	assert.Equal(t, []ops.Path{ops.PathLevels}, pathsWith(report, ops.PathFailed))
	assert.Contains(t, pathOf(t, report, ops.PathLevels).Detail, s.ladder.Level(1)+" did not arrive")
	s.declare()
	report, err = s.operator.Canary(testwait.Context(t), config)
	require.NoError(t, err)
	assertCanary(t, report)
	s.waitForDepth(s.ladder.ParkingQueue(), 1) // the lost one
}

func TestCanaryOfALadderThatIsNotThere(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	s.do(func(ch *amqp.Channel) error { return s.ladder.Remove(testwait.Context(t), ch, ladder.Force()) })
	_, err := s.operator.Canary(testwait.Context(t), ops.CanaryConfig{MaxDelay: 10 * time.Minute})
	require.ErrorIs(t, err, ladder.ErrTopologyMissing)
	findings := s.inspect().Findings
	require.Len(t, findings, 1, "it declared something")
	assert.Equal(t, ops.LadderMissing, findings[0].Code)
}

// The messages that an interrupted canary leaves in the ladder arrive in its queue, which expires.
// Without that queue, they would block a level of a ladder that has no parking queue.
func TestCanaryIsInterrupted(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	for name, config := range map[string]ladder.Config{"ours": {Levels: 4}, "NServiceBus": foreign["NServiceBus"]} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, broker, config)
			ctx, cancel := context.WithCancel(testwait.Context(t))
			ended := make(chan error, 1)
			go func() {
				_, err := s.operator.Canary(ctx, ops.CanaryConfig{MaxDelay: 8 * time.Second, Random: -1})
				ended <- err
			}()
			s.waitForDepth(s.ladder.Level(3), 1)
			cancel()
			require.ErrorIs(t, <-ended, context.Canceled)
			queue := ""
			for _, d := range s.inspect().Destinations {
				if strings.HasPrefix(d.Destination, "ladder-canary.") && !strings.Contains(d.Target, ".level-") {
					queue = d.Target
				}
			}
			require.Contains(t, queue, s.ladder.String()+".canary-")
			s.waitForDepth(s.ladder.Level(3), 0)
			s.do(func(ch *amqp.Channel) error {
				// The broker would refuse other arguments.
				arguments := amqp.Table{"x-queue-type": "classic", "x-expires": (8*time.Second + 10*time.Second + time.Hour).Milliseconds()}
				s.until("the last has arrived", func() bool {
					state, err := ch.QueueDeclare(queue, true, false, false, false, arguments)
					require.NoError(t, err)
					return state.Messages > 0
				})
				return nil
			})
			s.until("nothing is held", func() bool { return s.inspect().Waiting == 0 })
		})
	}
}
