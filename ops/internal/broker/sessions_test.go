package broker_test

import (
	"testing"
	"testing/synctest"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

func TestOnlyACleanSessionIsReused(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newFakeBroker(far).client(t)
		use := func(isClean bool, failure error) (used *session.Session) {
			err := c.WithReusableSession(t.Context(), func(s *session.Session) (bool, error) {
				used = s
				return isClean, failure
			})
			require.ErrorIs(t, err, failure)
			return used
		}
		assert.True(t, use(true, nil).Closed(), "there is no pool")

		c.Pool = new(broker.Pool)
		first := use(true, nil)
		assert.Same(t, first, use(false, nil))
		assert.True(t, first.Closed(), "it may still hold messages")
		assert.True(t, use(true, assert.AnError).Closed())

		lost := use(true, nil)
		lost.Drop(amqp.ErrClosed)
		<-lost.Done()
		idle := use(true, nil)
		assert.NotSame(t, lost, idle)

		require.NoError(t, c.WithSession(t.Context(), func(s *session.Session) error {
			assert.Same(t, idle, s, "a second connection could exceed the user's limit")
			return nil
		}))
		last := use(true, nil)
		c.Pool.Close(t.Context())
		assert.True(t, last.Closed())
	})
}
