package sim_test

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/test/protocol"
)

// This file tests what a new connection does if its ladder already exists.

const (
	roundTrip     = 50 * time.Millisecond
	levelBindings = 350 // of the default ladder
)

var anyMessage = amqp.Publishing{Body: []byte("any")}

// withUnboundLevels runs a test on a ladder that lacks only the bindings of its levels.
func withUnboundLevels(t *testing.T, config ladder.Config, test func(*simulation)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := newSimulation(t, &scenario{version: newVersion, ladderType: ladder.Quorum}, new(history))
		t.Cleanup(func() { time.Sleep(stallLimit) })
		s.checker.publishing(plannedMessage{name: "any"})
		var err error
		s.ladder, err = ladder.New(config)
		require.NoError(t, err)
		p, _ := s.readyPublisher()
		require.NoError(t, p.Close(t.Context()))
		s.broker.update(func() {
			assert.LessOrEqual(t, s.broker.load.errors, 1, "refusals at the very first start")
			s.broker.load = load{}
			s.broker.declareQueue("inbox", nil)
			s.broker.exchanges[s.ladder.DeliveryExchange()].bindings = []binding{{"inbox", "#", true}}
		})
		s.unbindLevels()
		test(s)
	})
}

func (s *simulation) forEachLevel(f func(*exchange)) {
	s.broker.update(func() {
		for _, q := range s.ladder.Topology().Queues {
			if e := s.broker.exchanges[q.Name]; e != nil {
				f(e)
			}
		}
	})
}

func (s *simulation) unbindLevels() { s.forEachLevel(func(e *exchange) { e.bindings = nil }) }

func (s *simulation) countLevelBindings() (n int) {
	s.forEachLevel(func(e *exchange) { n += len(e.bindings) })
	return n
}

func (s *simulation) assertArrived(want int) {
	s.t.Helper()
	synctest.Wait()
	s.broker.update(func() { assert.Len(s.t, s.broker.queues["inbox"].ready, want) })
}

// A logText collects a program's log.
type logText struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logText) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *logText) count(part string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), part)
}

func (s *simulation) readyPublisher() (*ladder.Publisher, *logText) {
	c, log := s.connect(&client{name: "publisher"}), new(logText)
	c.Logger = slog.New(slog.NewTextHandler(log, nil))
	p := s.publisherOn(c, false)
	require.NoError(s.t, p.Ping(s.t.Context()))
	return p, log
}

func (s *simulation) publisherOn(c *ladder.Connection, passive bool) *ladder.Publisher {
	p, err := ladder.NewPublisher(s.ladder, ladder.PublisherConfig{Connection: c, Passive: passive})
	require.NoError(s.t, err)
	s.t.Cleanup(func() { assert.NoError(s.t, p.Close(context.Background())) })
	return p
}

func randomBatch(size int, longest time.Duration) []ladder.Message {
	batch, random := make([]ladder.Message, size), rand.New(rand.NewPCG(1, 2))
	for i := range batch {
		batch[i] = ladder.Message{Destination: "mail", Delay: time.Duration(random.Int64N(int64(longest))), Publishing: anyMessage}
	}
	return batch
}

func TestMessageWaitsOnlyForTheBindingsOnItsRoute(t *testing.T) {
	t.Parallel()
	withUnboundLevels(t, ladder.Config{}, func(s *simulation) {
		t := s.t
		s.broker.update(func() { s.broker.bindDelay = roundTrip })
		p, _ := s.readyPublisher()
		assert.Equal(t, 1, s.countLevelBindings(), "to test the topic permissions")
		began := time.Now()
		for range 2 {
			require.NoError(t, p.PublishDelayed(t.Context(), "mail", 42*time.Second, anyMessage))
			assert.Equal(t, roundTrip, time.Since(began))
			assert.Equal(t, 1+4, s.countLevelBindings(), "to the levels of 32, 8 and 2 s, and to the delivery exchange")
		}
		s.broker.update(func() { assert.Zero(t, s.broker.load.errors) })
	})
}

// With a unit of a millisecond, the route changes while it is being bound.
func TestEachDelayArrivesOnTimeAfterAnInterruptedDeclaration(t *testing.T) {
	t.Parallel()
	for _, config := range []ladder.Config{{Levels: 1}, {Levels: 6}, {Levels: 14, Unit: time.Millisecond}} {
		withUnboundLevels(t, config, func(s *simulation) {
			t := s.t
			s.broker.update(func() { s.broker.bindDelay = roundTrip })
			for i := range 64 {
				s.unbindLevels()
				p, _ := s.readyPublisher()
				began, delay := time.Now(), s.ladder.Horizon()*time.Duration(i)/63
				require.NoError(t, p.PublishDelayed(t.Context(), "mail", delay, anyMessage))
				assert.Less(t, time.Since(began), time.Second)
				require.NoError(t, p.Close(t.Context())) // ends the background work
				time.Sleep(time.Until(began.Add(delay + s.ladder.Config().Unit + roundTrip)))
				s.assertArrived(i + 1)
			}
		})
	}
}

func TestFirstBatchSharesItsRoundTrips(t *testing.T) {
	t.Parallel()
	withUnboundLevels(t, ladder.Config{}, func(s *simulation) {
		t := s.t
		s.broker.update(func() { s.broker.bindDelay = roundTrip })
		p, _ := s.readyPublisher()
		began := time.Now()
		require.NoError(t, p.PublishBatch(t.Context(), randomBatch(1000, 24*time.Hour)))
		assert.LessOrEqual(t, time.Since(began), 2*roundTrip)
		assert.Less(t, s.countLevelBindings(), levelBindings/2)
		require.NoError(t, p.Close(t.Context()))
		time.Sleep(25 * time.Hour)
		s.assertArrived(1000)
	})
}

func TestRetryWaitsForItsBindings(t *testing.T) {
	t.Parallel()
	failing := plannedMessage{name: "m000", results: []result{resultError}}
	whileIdle(t, scenario{replicas: 1, messages: []plannedMessage{failing}}, func(s *simulation) {
		s.stops[0]()
		s.unbindLevels()
		s.stops[0] = s.startReplica(0)
		s.await(s.startPublisher(), "the publisher")
		time.Sleep(time.Minute)
		assert.True(t, s.finish())
	})
}

// The first message's delay runs down during the new login, so its second attempt takes another
// route. Meanwhile, the other message's bindings are refused, and wait for that login to end.
func TestNewLoginWaitsForItsBindings(t *testing.T) {
	t.Parallel()
	withUnboundLevels(t, ladder.Config{Levels: 12, Unit: 10 * time.Millisecond}, func(s *simulation) {
		t := s.t
		from := &client{name: "publisher"}
		c, dial := s.connect(from), s.broker.dialer(from)
		inside.Of(s.ladder).SetDial(c, func(ctx context.Context, network, address string) (net.Conn, error) {
			time.Sleep(roundTrip)
			return dial(ctx, network, address)
		})
		p := s.publisherOn(c, false)
		require.NoError(t, p.Ping(t.Context()))
		require.NoError(t, p.PublishDelayed(t.Context(), "mail", 10*time.Second, anyMessage))
		s.broker.update(func() { s.broker.connections[len(s.broker.connections)-1].expired = true })
		var calls sync.WaitGroup
		for _, delay := range []time.Duration{10 * time.Second, 30 * time.Second} {
			calls.Go(func() { assert.NoError(t, p.PublishDelayed(t.Context(), "mail", delay, anyMessage)) })
			time.Sleep(roundTrip / 5)
		}
		calls.Wait()
		require.NoError(t, p.Close(t.Context()))
		time.Sleep(time.Minute)
		s.assertArrived(3)
	})
}

func TestOtherBindingsAreRenewedWithinAMinute(t *testing.T) {
	t.Parallel()
	withUnboundLevels(t, ladder.Config{}, func(s *simulation) {
		t := s.t
		s.broker.update(func() { s.broker.bindDelay, s.broker.commandTime = 2*roundTrip, 5*time.Millisecond })
		s.readyPublisher()
		time.Sleep(10 * time.Second)
		assert.Less(t, s.countLevelBindings(), levelBindings/2)
		time.Sleep(50 * time.Second)
		assert.Equal(t, levelBindings, s.countLevelBindings())
		assert.Zero(t, s.loadDuring(time.Hour))
	})
}

func TestOnlyAMessageDeclaresADeletedLevelAgain(t *testing.T) {
	t.Parallel()
	withUnboundLevels(t, ladder.Config{}, func(s *simulation) {
		t := s.t
		p, log := s.readyPublisher()
		level := s.ladder.Topology().Queues[2].Name
		s.broker.update(func() { delete(s.broker.queues, level) })
		assert.Equal(t, 1, s.loadDuring(time.Hour).errors)
		assert.Equal(t, 1, log.count("renewing the ladder's bindings failed"))
		s.broker.update(func() { assert.NotContains(t, s.broker.queues, level) })

		require.NoError(t, p.PublishDelayed(t.Context(), "mail", 42*time.Second, anyMessage))
		assert.Equal(t, levelBindings, s.countLevelBindings())
		assert.Equal(t, 1, log.count("missing objects were declared again"))
		assert.Equal(t, 1, log.count(ladderIsGone))
		assert.Zero(t, log.count("connection lost"))
	})
}

func TestSomeLaddersAreDeclaredWhole(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		config ladder.Config
		change func(*broker)
	}{
		"missing queue":    {change: func(b *broker) { delete(b.queues, "ladder.25x1s.level-24") }},
		"missing exchange": {change: func(b *broker) { delete(b.exchanges, "ladder.25x1s.level-24") }},
		"other format":     {ladder.Config{Format: ladder.FormatCelery}, func(*broker) {}},
	} {
		withUnboundLevels(t, c.config, func(s *simulation) {
			t := s.t
			s.broker.update(func() { c.change(s.broker) })
			s.readyPublisher()
			assert.GreaterOrEqual(t, s.countLevelBindings(), len(s.ladder.Topology().Bindings)-1, name)
			assert.Zero(t, s.loadDuring(time.Hour), name)
		})
	}
	withUnboundLevels(t, ladder.Config{}, func(s *simulation) {
		t := s.t
		c := s.connect(&client{name: "publisher"})
		c.URLs[0] += "/" + strings.Repeat("é", 100) // RabbitMQ could not send its refusal
		require.NoError(t, s.publisherOn(c, false).Ping(t.Context()))
		assert.Equal(t, levelBindings, s.countLevelBindings())
	})
}

func TestUnansweredRenewalDisturbsNothing(t *testing.T) {
	t.Parallel()
	withUnboundLevels(t, ladder.Config{}, func(s *simulation) {
		t := s.t
		p, log := s.readyPublisher()
		s.broker.update(func() { s.broker.bindDelay = time.Hour })
		time.Sleep(5 * time.Minute)
		s.broker.update(func() { s.broker.bindDelay = 0 })
		began := time.Now()
		require.NoError(t, p.PublishDelayed(t.Context(), "mail", time.Second, anyMessage))
		require.NoError(t, p.Close(t.Context()))
		assert.Zero(t, time.Since(began))
		assert.Zero(t, log.count("level=WARN"))
	})
}

func TestMessageWithoutItsBindingsIsNotSent(t *testing.T) {
	t.Parallel()
	withUnboundLevels(t, ladder.Config{}, func(s *simulation) {
		t := s.t
		p, log := s.readyPublisher()
		s.broker.update(func() { s.broker.bindDelay = time.Hour })
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err := p.PublishDelayed(ctx, "mail", 42*time.Second, anyMessage)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		assert.True(t, ladder.SafeToRetry(err))
		assert.Zero(t, log.count("connection lost"))

		s.broker.update(func() { s.broker.bindDelay = 0 })
		time.Sleep(time.Minute)
		assert.Equal(t, 1, log.count("connection lost"), "after the SetupTimeout")
		require.NoError(t, p.Ping(t.Context()))
		s.broker.update(func() { s.broker.refusingBindings.extend(time.Minute) })
		err = p.PublishDelayed(t.Context(), "mail", 42*time.Second, anyMessage)
		require.ErrorIs(t, err, ladder.ErrAccessRefused)
		require.NotErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, s.publisherOn(s.connect(&client{}), false).Ping(t.Context()), ladder.ErrAccessRefused)

		time.Sleep(time.Minute)
		require.NoError(t, p.PublishDelayed(t.Context(), "mail", 42*time.Second, anyMessage))
		time.Sleep(time.Minute)
		s.assertArrived(1)
	})
}

func TestFirstPublishSaysWhatItWaitedFor(t *testing.T) {
	t.Parallel()
	withUnboundLevels(t, ladder.Config{}, func(s *simulation) {
		t := s.t
		assertWaitsFor := func(p *ladder.Publisher, want string) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			err := p.PublishDelayed(ctx, "mail", time.Hour, anyMessage)
			require.ErrorContains(t, err, want)
			assert.NotContains(t, err.Error(), "not connected")
			assert.ErrorIs(t, err, ladder.ErrNotConnected)
			assert.ErrorIs(t, err, context.DeadlineExceeded)
			assert.True(t, ladder.SafeToRetry(err))
		}
		withoutRoute, _ := s.readyPublisher()
		s.broker.update(func() { s.broker.bindDelay = 10 * time.Second })
		assertWaitsFor(withoutRoute, "still declaring")
		withoutLadder := s.publisherOn(s.connect(&client{name: "publisher"}), false)
		assertWaitsFor(withoutLadder, "still declaring")

		withoutChannel := s.publisherOn(s.connect(&client{name: "publisher"}), true)
		require.NoError(t, withoutChannel.Ping(t.Context()))
		s.broker.update(func() { s.broker.roundTrip = time.Second })
		assertWaitsFor(withoutChannel, "still opening a channel")
	})
}

// A new connection would send the unconfirmed messages a second time.
func TestBindingThatMeetsAnAlarmKeepsItsConnection(t *testing.T) {
	t.Parallel()
	withUnboundLevels(t, ladder.Config{}, func(s *simulation) {
		t := s.t
		p, log := s.readyPublisher()
		s.broker.update(func() {
			s.broker.bindDelay = 5*time.Minute + time.Second
			control := s.broker.connections[1].channel(0)
			s.broker.after(roundTrip, func() { control.send(protocol.ConnectionBlocked, "low on memory") })
			s.broker.after(5*time.Minute, func() { s.broker.bindDelay = 0; control.send(protocol.ConnectionUnblocked) })
		})
		require.ErrorIs(t, p.PublishDelayed(t.Context(), "mail", time.Hour, anyMessage), ladder.ErrBlocked)
		time.Sleep(10 * time.Minute)
		require.NoError(t, p.PublishDelayed(t.Context(), "mail", time.Hour, anyMessage))
		assert.Zero(t, log.count("connection lost"))
	})
}

func TestFleetSendsItsFirstBatchesToABusyBroker(t *testing.T) {
	t.Parallel()
	withUnboundLevels(t, ladder.Config{}, func(s *simulation) {
		t := s.t
		s.broker.update(func() { s.broker.commandTime = 10 * time.Millisecond })
		ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
		defer cancel()
		var fleet sync.WaitGroup
		for range 10 {
			p := s.publisherOn(s.connect(&client{name: "publisher"}), false)
			fleet.Go(func() { assert.NoError(t, p.PublishBatch(ctx, randomBatch(30, s.ladder.Horizon()))) })
		}
		fleet.Wait()
	})
}
