package sim_test

import (
	"fmt"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// This file tests returned messages that have the same MessageId as others.

// eventsOfAnOrder returns messages that differ only in a header.
func eventsOfAnOrder(n int) []ladder.Message {
	events := make([]ladder.Message, n)
	for i := range events {
		events[i] = ladder.Message{
			Destination: "mail",
			Publishing:  amqp.Publishing{MessageId: "order-1", Body: anyMessage.Body, Headers: amqp.Table{"event": fmt.Sprint(i)}},
		}
	}
	return events
}

func TestReturnIsNeverChargedToAnotherMessage(t *testing.T) {
	t.Parallel()
	withPublishing(t, newVersion, ladder.Quorum, func(s *simulation, _ *ladder.Publisher) {
		p := s.publisherOn(s.connect(&client{name: "publisher"}), true)
		s.broker.update(func() {
			s.broker.confirmDelay = promptly
			s.broker.routesFlap.extend(time.Hour)
		})
		errs := send(s.t.Context(), p, eventsOfAnOrder(500))

		stored := map[any]bool{}
		s.broker.update(func() {
			for _, m := range s.broker.queues[s.ladder.ParkingQueue()].ready {
				stored[m.header.headers["event"]] = true
			}
		})
		require.NotEmpty(s.t, stored)
		for i, err := range errs {
			if stored[fmt.Sprint(i)] {
				require.False(s.t, ladder.SafeToRetry(err), "event %d is stored", i)
			} else {
				require.ErrorIs(s.t, err, ladder.ErrUnroutable, "event %d is not stored", i)
			}
		}
	})
}

func TestMessagesThatAreAllReturnedAreSentOnce(t *testing.T) {
	t.Parallel()
	withPublishing(t, newVersion, ladder.Quorum, func(s *simulation, _ *ladder.Publisher) {
		p := s.publisherOn(s.connect(&client{name: "publisher"}), true)
		s.broker.update(func() {
			s.broker.confirmDelay = roundTrip
			s.broker.exchanges[s.ladder.DeliveryExchange()].alternate = ""
		})
		const (
			events         = 1000
			smallestWindow = 32
		)
		began := time.Now()
		for _, err := range send(s.t.Context(), p, eventsOfAnOrder(events)) {
			var failed *ladder.PublishError
			require.ErrorAs(s.t, err, &failed)
			require.ErrorIs(s.t, err, ladder.ErrUnroutable)
			require.Equal(s.t, 1, failed.Attempts)
			require.True(s.t, ladder.SafeToRetry(err))
		}
		assert.LessOrEqual(s.t, time.Since(began), (events/smallestWindow+1)*roundTrip)
	})
}
