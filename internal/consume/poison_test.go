package consume

import (
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPoisonCandidatesStartOneAtATime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		returned := func(id string, times int64) amqp.Delivery {
			return amqp.Delivery{MessageId: id, Headers: amqp.Table{"x-delivery-count": times}}
		}
		s := poisonCandidates{minDeliveryCount: 3}
		assert.False(t, s.add(amqp.Delivery{}))
		assert.False(t, s.add(returned("innocent", 2)))
		for _, raw := range []amqp.Delivery{returned("a", 4), returned("b", 4), returned("c", 3), returned("d", 3)} {
			require.True(t, s.add(raw))
		}

		// The lowest count is first. The order within a count alternates, so that no good message
		// stays behind the poison message.
		for _, want := range []struct {
			id    string
			after time.Duration
		}{{"d", time.Second}, {"c", ackGracePeriod}, {"a", candidateTimeout}, {"b", ackGracePeriod}} {
			began := time.Now()
			<-s.ready
			assert.Equal(t, want.after, time.Since(began), want.id)
			raw, settled, ok := s.take()
			require.True(t, ok)
			assert.Equal(t, want.id, raw.MessageId)
			if want.id != "c" { // its handler hangs
				settled()
			}
		}
		_, _, ok := s.take()
		assert.False(t, ok)
		assert.Nil(t, s.ready)
	})
}
