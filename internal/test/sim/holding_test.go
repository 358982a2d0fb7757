package sim_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

// A holdingSite is a publisher on RabbitMQ 4.4, and a queue without consumers for its messages.
type holdingSite struct {
	*simulation
	publisher  *ladder.Publisher
	connection *ladder.Connection
	log        *logText
}

func withHolding(t *testing.T, maxHoldingDelay time.Duration, test func(holdingSite)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		sc := &scenario{
			version: holdingVersion, ladderType: ladder.Quorum, queueType: ladder.Quorum,
			levels: longLevels, concurrency: 1, confirmDelay: promptly,
		}
		s := holdingSite{simulation: newSimulation(t, sc, new(history)), log: new(logText)}
		t.Cleanup(func() { time.Sleep(stallLimit) })
		s.startConsumer(newProcess("declaring consumer"), false)()
		var err error
		s.ladder, err = ladder.New(ladder.Config{Levels: longLevels, MaxHoldingDelay: maxHoldingDelay})
		require.NoError(t, err)
		s.connection = s.connect(&client{name: "publisher"})
		s.connection.Logger = slog.New(slog.NewTextHandler(s.log, nil))
		s.publisher = s.publisherOn(s.connection, false)
		test(s)
	})
}

// send publishes a new message, and returns its name.
func (s holdingSite) send(delay time.Duration) string {
	return s.sendPadded(delay, 0)
}

func (s holdingSite) sendPadded(delay time.Duration, padding int) (name string) {
	s.broker.update(func() {
		name = fmt.Sprint("m", len(s.messages), strings.Repeat(" ", padding))
		s.messages = append(s.messages, plannedMessage{name: name, delay: delay})
		s.checker.publishing(s.planned(name))
	})
	ctx, cancel := context.WithTimeout(s.t.Context(), stallLimit)
	defer cancel()
	assert.NoError(s.t, s.publisher.PublishDelayed(ctx, workQueue, delay, amqp.Publishing{Body: []byte(name)}))
	return name
}

// sendFor publishes a message each second.
func (s holdingSite) sendFor(length, delay time.Duration) (names []string) {
	var sending sync.WaitGroup
	names = make([]string, length/time.Second)
	for i := range names {
		sending.Go(func() { names[i] = s.send(delay) })
		time.Sleep(time.Second)
	}
	sending.Wait()
	return names
}

// await returns the state of a message, once it has reached the work queue.
func (s holdingSite) await(name string) (state messageState) {
	for range runLimit / time.Second {
		s.broker.update(func() { state = *s.checker.messages[name] })
		if !state.firstArrived.IsZero() {
			return state
		}
		time.Sleep(time.Second)
	}
	require.FailNow(s.t, "a message has not arrived")
	return state
}

func (s holdingSite) holds(delay time.Duration) bool { return s.await(s.send(delay)).wasHeld }

// latest returns the lateness of the latest of some messages.
func (s holdingSite) latest(names []string) (lateness time.Duration) {
	for _, name := range names {
		state := s.await(name)
		assert.False(s.t, state.firstArrived.Before(state.due), brokertest.LostOrEarly)
		lateness = max(lateness, state.firstArrived.Sub(state.due))
	}
	return lateness
}

// dials returns the number of connections that the broker has had.
func (s holdingSite) dials() (n int) {
	s.broker.update(func() { n = len(s.broker.connections) })
	return n
}

// warmUp sends delays until the publisher may use holding queues.
func (s holdingSite) warmUp() { s.sendFor(8*time.Second, time.Second) }

func TestDelaysOfUpTo15MinutesAreHeldByDefault(t *testing.T) {
	t.Parallel()
	withHolding(t, 0, func(s holdingSite) {
		for _, name := range s.sendFor(6*time.Second, time.Second) {
			assert.False(s.t, s.await(name).wasHeld)
		}
		time.Sleep(time.Second)
		assert.True(s.t, s.holds(15*time.Minute))
		assert.False(s.t, s.holds(15*time.Minute+time.Millisecond))
		assert.Zero(s.t, s.log.count("WARN"))
	})
}

func TestOnlyDelaysThatCouldBeHeldCauseAProbe(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ maxHoldingDelay, length, delay time.Duration }{
		"a short program":    {0, 5 * time.Second, time.Second},
		"no delays":          {0, time.Minute, 0},
		"long delays":        {0, time.Minute, 16 * time.Minute},
		"holding is off":     {-1, time.Minute, time.Second},
		"a value of its own": {time.Minute, 5 * time.Second, time.Second},
	} {
		withHolding(t, c.maxHoldingDelay, func(s holdingSite) {
			require.NoError(s.t, s.publisher.Ping(s.t.Context()))
			before := s.dials()
			s.sendFor(c.length, c.delay)
			time.Sleep(time.Hour)
			assert.Equal(s.t, before, s.dials(), name)
			s.requireNoHoldingQueues()
		})
	}
}

func (s holdingSite) requireNoHoldingQueues() {
	s.broker.update(func() {
		for _, q := range s.ladder.Holding().Queues {
			require.NotContains(s.t, s.broker.queues, q.Name)
		}
	})
}

func TestProbesEndWithTheDelays(t *testing.T) {
	t.Parallel()
	withHolding(t, 0, func(s holdingSite) {
		s.warmUp()
		time.Sleep(10 * time.Minute)
		before := s.dials()
		time.Sleep(time.Hour)
		assert.Equal(s.t, before, s.dials())
		assert.True(s.t, s.holds(time.Second), "a rare delay is held too")
		assert.Equal(s.t, before+1, s.dials())
	})
}

func TestOnlyAUserWhoAsksForHoldingIsWarned(t *testing.T) {
	t.Parallel()
	for name, obstacle := range map[string]func(*broker){
		"an older broker":         func(b *broker) { b.version = newVersion },
		"a ban on classic queues": func(b *broker) { b.bansClassic = true },
		"a wrong clock":           func(b *broker) { b.clockAhead = -time.Second },
	} {
		for maxHoldingDelay, warnings := range map[time.Duration]int{0: 0, ladder.DefaultMaxHoldingDelay: 1} {
			withHolding(t, maxHoldingDelay, func(s holdingSite) {
				require.NoError(s.t, s.publisher.Close(s.t.Context()))
				s.broker.update(func() { obstacle(s.broker) })
				s.publisher = s.publisherOn(s.connection, false)
				s.sendFor(4*time.Minute, time.Second)
				assert.False(s.t, s.holds(time.Second), name)
				assert.Equal(s.t, warnings, s.log.count("WARN"), name)
			})
		}
	}
}

func TestStalledMessageDelaysOthersForTenSecondsAtMost(t *testing.T) {
	t.Parallel()
	for _, stall := range []time.Duration{9 * time.Second, 16 * time.Second, 50 * time.Second} {
		withHolding(t, 0, func(s holdingSite) {
			s.warmUp()
			s.broker.update(func() { s.broker.stallPublishers(stall) })
			assert.Less(s.t, s.latest(s.sendFor(2*time.Minute, time.Minute)), 10*time.Second, "a stall of %v", stall)
		})
	}
}

// In the levels, the message that meets the alarm is late by the alarm's length.
func TestAlarmMakesNoHeldMessageLate(t *testing.T) {
	t.Parallel()
	withHolding(t, 0, func(s holdingSite) {
		s.warmUp()
		s.broker.update(func() { s.broker.alarm.extend(time.Minute) })
		assert.LessOrEqual(s.t, s.latest(s.sendFor(90*time.Second, 2*time.Minute)), time.Second+promptly)
	})
}

// Such a message can be on its way for longer than a held one may.
func TestLargeMessagesUseTheLevels(t *testing.T) {
	t.Parallel()
	withHolding(t, 0, func(s holdingSite) {
		s.warmUp()
		s.broker.update(func() { s.broker.confirmDelay = time.Second })
		large := make(chan string)
		go func() { large <- s.sendPadded(time.Minute, 64<<10) }()
		time.Sleep(time.Second / 2)
		behind := s.send(time.Minute)
		assert.False(s.t, s.await(<-large).wasHeld)
		assert.False(s.t, s.await(behind).wasHeld)
		assert.True(s.t, s.holds(time.Minute))
	})
}

// The consumer stores its retries on the connection that the publisher gives up.
func TestGivingUpDisturbsNoConsumer(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(*broker, *queue){
		"an alarm":               func(b *broker, _ *queue) { b.alarm.extend(time.Minute) },
		"a silent holding queue": func(_ *broker, holding *queue) { holding.confirmGap = time.Minute },
	} {
		withHolding(t, 0, func(s holdingSite) {
			s.warmUp()
			var names []string
			for range 400 {
				names = append(names, s.send(0))
			}
			// A retry is now always stored, but not confirmed yet.
			s.broker.update(func() { s.broker.queues[s.ladder.Level(0)].confirmGap = 40 * time.Millisecond })
			attempts := s.consumeWithOneRetry()
			s.broker.update(func() { fault(s.broker, s.broker.queues[s.ladder.HoldingQueue(workQueue)]) })
			s.send(10 * time.Minute)
			require.Positive(s.t, s.log.count("has confirmed nothing"), name)
			time.Sleep(5 * time.Minute)
			s.broker.update(func() {
				wrong := slices.DeleteFunc(names, func(m string) bool { return slices.Equal(attempts[m], []int{1, 2}) })
				assert.Empty(s.t, wrong, name)
			})
		})
	}
}

// consumeWithOneRetry starts a consumer whose first attempts fail. It returns the attempts of each
// message, which the broker's lock guards.
func (s holdingSite) consumeWithOneRetry() map[string][]int {
	attempts := map[string][]int{}
	config := ladder.ConsumerConfig{Connection: s.connection, Queue: workQueue, Retry: ladder.FixedSteps{time.Second}}
	c, err := ladder.NewConsumer(s.ladder, config)
	require.NoError(s.t, err)
	var running sync.WaitGroup
	s.t.Cleanup(running.Wait)
	running.Go(func() {
		assert.NoError(s.t, c.Run(s.t.Context(), func(_ context.Context, d *ladder.Delivery) error {
			s.broker.update(func() { attempts[string(d.Body)] = append(attempts[string(d.Body)], d.Attempt) })
			if d.Attempt == 1 {
				return errHandler
			}
			return nil
		}))
	})
	<-c.Ready()
	return attempts
}
