package session_test

import (
	"errors"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

func TestRedact(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]string{
		"amqp://user:pass@host:1234/vhost":        "amqp://host:1234/vhost",
		"amqps://user:p%40ss@host":                "amqps://host:5671/%2F",
		"amqp://user:pa#ss@host/":                 "(malformed URL)",
		"amqp://u:p@[::1]:5672/a%2Fb?heartbeat=5": "amqp://[::1]:5672/a%2Fb",
	} {
		got := session.Redact(in)
		assert.Equal(t, want, got)
		assert.NotContains(t, got, "ss@")
	}
	for _, bad := range []string{"", "host", "http://user:secret@host", "amqp://user:sec#ret@host", "amqp://user:sec/ret@host", "amqp://user:secret@host:port", "amqp://user:123/secret@host/", "amqp://user:1?secret@host/", "amqp://host/#sec", "amqp://host?heartbeat=-1"} {
		err := session.CheckURL(bad, false)
		require.Error(t, err, bad)
		assert.NotContains(t, err.Error(), "secret")
		assert.NotContains(t, err.Error(), "ret@")
	}
	require.NoError(t, session.CheckURL("amqp://user:se%23cret@host/", false))
	require.NoError(t, session.CheckURL("amqps://host/?cacertfile=ca.pem", true))
	// The certificates would have no effect, and the password would be sent in plain text.
	require.ErrorContains(t, session.CheckURL("amqp://host/", true), "use amqps")
	assert.ErrorContains(t, session.CheckURL("amqp://host/?cacertfile=ca.pem", false), "use amqps")
}

func TestRefused(t *testing.T) {
	t.Parallel()
	assert.True(t, session.Refused(amqp.ErrCredentials))
	assert.True(t, session.Refused(amqp.ErrVhost))
	assert.True(t, session.Refused(&amqp.Error{Code: amqp.NotFound}))
	assert.False(t, session.Refused(&amqp.Error{Code: amqp.NotFound, Reason: "NOT_FOUND - home node 'a@b' of durable queue 'q' in vhost '/' is down or inaccessible"}))
	assert.False(t, session.Refused(&amqp.Error{Code: amqp.NotAllowed, Reason: "NOT_ALLOWED - access to vhost 'a' refused for user 'b': connection limit (0) is reached"}))
	assert.False(t, session.Refused(&amqp.Error{Code: amqp.ConnectionForced}))
	assert.False(t, session.Refused(errors.New("another")))
	assert.False(t, session.Refused(nil))
}
