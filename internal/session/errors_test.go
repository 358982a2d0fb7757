package session_test

import (
	"errors"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/session"
)

// TestNamesAreNoReasons has names of virtual hosts, users and queues that contain the words of
// other reasons.
func TestNamesAreNoReasons(t *testing.T) {
	t.Parallel()
	for reason, passes := range map[string]bool{
		"NOT_ALLOWED - vhost limits not found":                                                                         false,
		"NOT_ALLOWED - vhost connection limit (5) is reached not found":                                                false,
		"NOT_ALLOWED - access to vhost 'limit (5) is reached' refused for user 'limit (5) is reached'":                 false,
		"NOT_ALLOWED - access to vhost 'a' refused for user 'b': connection limit (0) is reached":                      true,
		"NOT_ALLOWED - access to vhost 'a' refused: connection limit (7) is reached":                                   true, // LavinMQ
		"NOT_ALLOWED - connection refused for user 'b': user connection limit (1) is reached":                          true,
		"NOT_ALLOWED - connection refused: node connection limit (10) is reached":                                      true,
		"NOT_ALLOWED - number of channels opened for user 'b' has reached the maximum allowed user limit of (1)":       true,
		"NOT_ALLOWED - number of channels opened for user 'b' has reached the maximum allowed user limit of 1":         true, // RabbitMQ 4.3
		("NOT_ALLOWED - access to vhost '" + strings.Repeat("v", 150) + "' refused for user '")[:170] + "uuu: conn...": true,
	} {
		assert.Equal(t, !passes, session.Refused(&amqp.Error{Code: amqp.NotAllowed, Reason: reason}), reason)
	}
	for reason, exists := range map[string]bool{
		"NOT_FOUND - no queue 'home node' in vhost '/'":                                           false,
		"NOT_FOUND - no exchange 'queue of home node' in vhost '/'":                               false,
		"NOT_FOUND - home node 'a@b' of durable queue 'q' in vhost '/' is down or inaccessible":   true,
		"NOT_FOUND - queue 'no queue' in vhost '/' process is stopped by supervisor":              true,
		"NOT_FOUND - failed to perform operation on queue 'no queue' in vhost '/' due to timeout": true,
		"NOT_FOUND - Queue 'home node' not found":/* LavinMQ */ false,
	} {
		refused := &amqp.Error{Code: amqp.NotFound, Reason: reason}
		assert.Equal(t, !exists, session.Refused(refused), reason)
		assert.Equal(t, !exists, errors.Is(session.Explain(refused), session.ErrMissing), reason)
	}
	assert.False(t, session.BreaksSession(&amqp.Error{Code: amqp.NotFound, Server: true, Recover: true, Reason: "NOT_FOUND - no queue '" + amqp.ErrSyntax.Reason + "' in vhost '/'"}))
	assert.True(t, session.BreaksSession(&amqp.Error{Code: amqp.FrameError, Reason: amqp.ErrSyntax.Error()}))
	assert.True(t, session.BreaksSession(&amqp.Error{Code: amqp.FrameError, Reason: amqp.ErrFrameTooLarge.Error()}))
}

// TestRefusedTokenIsALostConnection has the errors of calls that a refused renewal interrupts.
func TestRefusedTokenIsALostConnection(t *testing.T) {
	t.Parallel()
	for _, reason := range []string{"New secret was refused by one of the backends", "Secret update failed"} {
		err := &amqp.Error{Code: amqp.NotAllowed, Server: true, Reason: "NOT_ALLOWED - " + reason}
		assert.False(t, session.Refused(err), reason)
		assert.False(t, session.BreaksSession(err), reason)
		assert.NotErrorIs(t, session.Explain(err), session.ErrAccessRefused, reason)
	}
}
