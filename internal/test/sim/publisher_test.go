package sim_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// whileNacking runs a test with a publisher whose broker nacks all messages for a time.
func whileNacking(t *testing.T, length time.Duration, test func(*ladder.Publisher, ladder.Message)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := newSimulation(t, &scenario{version: "4.3.6", ladderType: ladder.Quorum}, new(history))
		s.checker.publishing(plannedMessage{name: "refused"})
		s.broker.nacking.extend(length)
		p, err := ladder.NewPublisher(s.ladder, ladder.PublisherConfig{Connection: s.connect(&client{name: "publisher"})})
		require.NoError(t, err)
		test(p, ladder.Message{Destination: workQueue, Publishing: amqp.Publishing{Body: []byte("refused")}})
		require.NoError(t, p.Close(t.Context()))
		time.Sleep(stallLimit)
	})
}

// Each attempt would give a copy to the other queues of the destination.
func TestRefusedMessageIsSentEverMoreRarely(t *testing.T) {
	t.Parallel()
	check := func(err error, least, most int) {
		var failed *ladder.PublishError
		require.ErrorAs(t, err, &failed)
		assert.GreaterOrEqual(t, failed.Attempts, least)
		assert.LessOrEqual(t, failed.Attempts, most)
		require.ErrorIs(t, err, ladder.ErrNacked)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		assert.Regexp(t, "full or down.*other queues.*`ladder isolate`", err.Error())
	}
	whileNacking(t, time.Hour, func(p *ladder.Publisher, m ladder.Message) {
		began := time.Now()
		check(p.Publish(context.Background(), m.Destination, m.Publishing), 6, 7)
		assert.Equal(t, 30*time.Second, time.Since(began))
		check(p.PublishBatch(context.Background(), []ladder.Message{m}), 6, 8)

		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
		defer cancel()
		check(p.Publish(ctx, m.Destination, m.Publishing), 10, 21)
	})
}

func TestRefusedMessageWaitsForRoomUntilItsDeadline(t *testing.T) {
	t.Parallel()
	for _, full := range []time.Duration{time.Second, 15 * time.Second, 27 * time.Second} {
		whileNacking(t, full, func(p *ladder.Publisher, m ladder.Message) {
			assert.NoError(t, p.Publish(context.Background(), m.Destination, m.Publishing), "full for %v", full)
		})
		whileNacking(t, full, func(p *ladder.Publisher, m ladder.Message) {
			assert.NoError(t, p.PublishBatch(context.Background(), []ladder.Message{m}), "full for %v", full)
		})
	}
}

// Each publisher declares the ladder when it connects. The broker serves them in turns, and needs
// longer than the SetupTimeout for all of them.
func TestPublishersThatConnectTogetherAllGetReady(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSimulation(t, &scenario{version: newVersion, ladderType: ladder.Quorum}, new(history))
		s.broker.commandTime = 10 * time.Millisecond
		l, err := ladder.New(ladder.Config{})
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
		defer cancel()
		var publishers sync.WaitGroup
		for range 10 {
			p, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: s.connect(&client{name: "publisher"})})
			require.NoError(t, err)
			publishers.Go(func() {
				assert.NoError(t, p.Ping(ctx))
				_ = p.Close(ctx)
			})
		}
		publishers.Wait()
		time.Sleep(stallLimit)
	})
}

// amqp091-go announces the end of a connection before it closes the channels, one after the other.
// Messages on many channels make it likely that one of them looks at its confirm in between.
func TestCutBeforeTheConfirmIsNeverSafeToRetry(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSimulation(t, &scenario{version: newVersion, ladderType: ladder.Quorum, confirmDelay: time.Second}, new(history))
		p, err := ladder.NewPublisher(s.ladder, ladder.PublisherConfig{Connection: s.connect(&client{name: "publisher"})})
		require.NoError(t, err)
		batch := make([]ladder.Message, 60)
		for i := range batch {
			batch[i] = ladder.Message{Destination: workQueue, Delay: time.Second << (i % levels), Publishing: amqp.Publishing{Body: []byte("cut")}}
		}
		wrong := 0
		for range 100 {
			require.NoError(t, p.Ping(t.Context()))
			s.broker.after(time.Second/2, func() { s.broker.restart(time.Minute) })
			for _, err := range send(t.Context(), p, batch) {
				if ladder.SafeToRetry(err) || errors.Is(err, ladder.ErrNacked) || !errors.Is(err, ladder.ErrOutcomeUnknown) {
					wrong++
				}
			}
			time.Sleep(time.Minute)
		}
		assert.Zero(t, wrong)
		require.NoError(t, p.Close(t.Context()))
		time.Sleep(stallLimit)
	})
}

func TestSlowRefusalOfASetupReachesTheWholeBatch(t *testing.T) {
	t.Parallel()
	farAway(t, func(s farSite) {
		s.broker.update(func() { s.broker.roundTrip = 1100 * time.Millisecond })
		s = s.withPublisher(ladder.PublisherConfig{Exchange: "missing"})
		defer s.disconnect()
		require.ErrorIs(s.t, s.Ping(s.t.Context()), ladder.ErrTopologyMissing)
		for _, err := range s.sendWithin(20*time.Second, s.numbered(orders, 40, 0)) {
			require.ErrorIs(s.t, err, ladder.ErrTopologyMissing)
		}
	})
}

func TestRefusalsNameTheNextStep(t *testing.T) {
	t.Parallel()
	withWorkingCluster(t, oldVersion, func(s service, _ *logText) {
		p, ctx := s.boundPublisher(), s.t.Context()
		expiring := anyMessage
		expiring.Expiration = "2000"
		require.ErrorContains(s.t, p.Publish(ctx, "mail", expiring), "ConsumerConfig.MaxAge")
		require.ErrorContains(s.t, p.PublishDelayed(ctx, "mail", time.Hour, anyMessage), "more Levels")
		require.ErrorContains(s.t, p.PublishBatch(ctx, []ladder.Message{{Destination: "mail", Delay: time.Hour}}), "more Levels")
	})
}
