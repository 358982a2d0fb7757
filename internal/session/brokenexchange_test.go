package session

import (
	"errors"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOnlyAffectedVersionsAreSuspectedOfABrokenExchange(t *testing.T) {
	t.Parallel()
	internal := &amqp.Error{Code: amqp.InternalError, Reason: "INTERNAL_ERROR"}
	down := &amqp.Error{Code: amqp.InternalError, Reason: "INTERNAL_ERROR - access to vhost 'v' refused for user 'u': vhost 'v' is down"}
	on := func(version string) *amqp.Connection {
		return &amqp.Connection{Properties: amqp.Table{"version": version}}
	}

	require.ErrorIs(t, ExplainInternalError("4.3.6", internal), internal)
	require.ErrorContains(t, ExplainInternalError("4.3.6", internal), BrokenExchangeGuide)
	require.ErrorIs(t, loginError(on("4.4.1"), down), down)
	require.ErrorContains(t, loginError(on("4.4.1"), down), BrokenExchangeGuide)

	assert.Same(t, internal, ExplainInternalError("4.4.2", internal))
	assert.Same(t, down, loginError(on("4.2.9"), down))
	for _, other := range []error{nil, amqp.ErrClosed, errors.New("other")} {
		assert.Equal(t, other, ExplainInternalError("4.3.6", other))
	}
}
