package consume

import (
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOnlyHandlersThatHaveUsedUpTheTimeoutAreBlamed(t *testing.T) {
	t.Parallel()
	type call struct {
		age, runsFor time.Duration // of the message, and of its handler
		blamed       bool
	}
	const timeout = 30 * time.Minute
	for name, test := range map[string]struct {
		firstTag uint64
		calls    []call
	}{
		"two slow handlers":        {1, []call{{timeout, timeout, true}, {timeout, timeout - time.Second, true}}},
		"a later message":          {1, []call{{timeout, timeout, true}, {timeout / 2, timeout / 2, false}}},
		"a wait for the handler":   {1, []call{{timeout, timeout / 2, false}}},
		"an unconfirmed retry":     {2, []call{{timeout / 2, timeout / 2, false}}},
		"too soon for any timeout": {1, []call{{time.Second, time.Second, false}}},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, _ := newRecordedSubscription(Lifetimes{})
			var redeliveries []*amqp.Delivery
			for i, c := range test.calls {
				raw := amqp.Delivery{DeliveryTag: test.firstTag + uint64(i), MessageId: "shared", Body: []byte{byte(i)}, Redelivered: true}
				s.handlers.add(&job{raw: raw, receivedAt: time.Now().Add(-c.age)}, time.Now().Add(-c.runsFor))
				redeliveries = append(redeliveries, &raw)
			}
			var o overruns
			s.recordOverruns(&o)
			for i, c := range test.calls {
				assert.Equal(t, c.blamed, o.take(redeliveries[i]) != nil, "%s, call %d", name, i)
				require.NoError(t, o.take(redeliveries[i]), "a call uses only one attempt")
			}
		})
	}
}
