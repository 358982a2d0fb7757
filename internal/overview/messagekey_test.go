package overview

import (
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

func TestKeyIgnoresOnlyHeadersThatChangeWithEachDelivery(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	for header, isIgnored := range map[string]bool{
		"x-opt-rabbitmq-sent-time":     true,
		"x-delivery-count":             true,
		"x-acquired-count":             true,
		"x-opt-rabbitmq-received-time": false,
		"x-opt-mqtt-client-id":         false,
		"x-opt-tenant":                 false,
		"timestamp_in_ms":              false,
	} {
		keyWith := func(value int64) MessageKey {
			return KeyOfFailed(l.ParseDelivery(amqp.Delivery{Headers: amqp.Table{header: value}}))
		}
		assert.Equal(t, isIgnored, keyWith(1) == keyWith(2), header)
	}
}
