package confirm

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func refusal(code int, reason string) error {
	return fmt.Errorf("wrapped: %w", &amqp.Error{Code: code, Reason: reason, Server: true})
}

func TestRefusalIsOfThePublish(t *testing.T) {
	t.Parallel()
	for _, reason := range []error{
		nil, errors.New("EOF"), amqp.ErrClosed,
		refusal(amqp.ConnectionForced, "CONNECTION_FORCED - broker forced connection closure with reason 'shutdown'"),
		refusal(amqp.ResourceError, "RESOURCE_ERROR"),
	} {
		assert.Nil(t, asPublishRefusal(reason), reason)
	}
	assert.NotNil(t, asPublishRefusal(refusal(amqp.NotFound, "NOT_FOUND - no exchange 'x' in vhost '/'")))
}

func TestWhomARefusalMayConcern(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("x", 200)
	for name, c := range map[string]struct {
		reason             string
		isCause, concerned bool
	}{
		"this key, RabbitMQ 3.10":  {"ACCESS_REFUSED - access to topic '0.1.mail' in exchange 'x' in vhost '/' refused for user 'u'", true, true},
		"this key, RabbitMQ 4.3":   {"ACCESS_REFUSED - write access to topic '0.1.mail' in exchange 'x' in vhost '/' refused for user 'u'", true, true},
		"another key":              {"ACCESS_REFUSED - access to topic '0.1.mail.x' in exchange 'x' in vhost '/' refused for user 'u'", false, false},
		"a key that was cut":       {("ACCESS_REFUSED - access to topic '" + long + long)[:255], false, true},
		"the exchange":             {"ACCESS_REFUSED - access to exchange 'x' in vhost '/' refused for user 'u'", false, true},
		"something of the message": {"PRECONDITION_FAILED - invalid expiration", false, true},
	} {
		refused := asPublishRefusal(refusal(amqp.AccessRefused, c.reason))
		assert.Equal(t, c.isCause, mentionsKey(refused, "0.1.mail"), name)
		assert.Equal(t, c.concerned, mayConcernKey(refused, "0.1.mail"), name)
	}
}

func TestKnownLimits(t *testing.T) {
	t.Parallel()
	var l knownLimits
	small, large := &Message{Publishing: amqp.Publishing{Body: make([]byte, 100)}}, &Message{Publishing: amqp.Publishing{Body: make([]byte, 101)}}
	require.NoError(t, l.checkSize(large))
	for _, reason := range []string{
		"PRECONDITION_FAILED - message size 101 is larger than max size 100",
		"PRECONDITION_FAILED - message size 101 is larger than configured max size 100",
	} {
		assert.True(t, l.recordMaxSize(asPublishRefusal(refusal(amqp.PreconditionFailed, reason))), reason)
	}
	assert.False(t, l.recordMaxSize(asPublishRefusal(refusal(amqp.PreconditionFailed, "PRECONDITION_FAILED - another"))))
	require.NoError(t, l.checkSize(small))
	require.ErrorIs(t, l.checkSize(large), ErrMessageTooLarge)

	assert.False(t, l.wasRefused("mail"))
	l.recordRefused("mail")
	assert.True(t, l.wasRefused("mail"))
	assert.False(t, l.wasRefused("other"))
}

// TestKeysWithQuotes has keys that look like the rest of the broker's text.
func TestKeysWithQuotes(t *testing.T) {
	t.Parallel()
	refused := asPublishRefusal(refusal(amqp.AccessRefused, "ACCESS_REFUSED - access to topic '0.a' in exchange 'b' in exchange 'x' in vhost '/' refused for user 'u'"))
	assert.True(t, mentionsKey(refused, "0.a' in exchange 'b"))
	assert.False(t, mayConcernKey(refused, "0.a"))
	refused = asPublishRefusal(refusal(amqp.NotFound, "NOT_FOUND - no exchange 'access to topic '0.a' in exchange 'x' in vhost '/'"))
	assert.False(t, mentionsKey(refused, "0.a"))
	assert.True(t, mayConcernKey(refused, "0.b"))
}
