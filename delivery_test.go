package ladder_test

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder"
)

func TestDeliveryPublishing(t *testing.T) {
	t.Parallel()
	nested, sent := amqp.Table{"name": "acme"}, time.Unix(1e9, 0)
	d := &ladder.Delivery{Delivery: amqp.Delivery{
		Headers: amqp.Table{
			"tenants": []any{nested}, "CC": []any{"a"}, "BCC": []any{"b"}, "x-death": []any{},
			ladder.HeaderAttempt: 2, ladder.HeaderFailureReason: "busy", ladder.HeaderNotBefore: 1,
		},
		ContentType: "text/plain", ContentEncoding: "gzip", CorrelationId: "7", ReplyTo: "answers", MessageId: "42",
		Timestamp: sent, Type: "order", AppId: "shop", Body: []byte("body"),
		UserId: "alice", Expiration: "1000", Priority: 5,
	}}
	msg := d.Publishing()
	assert.Len(t, d.Headers, 7)
	clear(nested)
	clear(d.Headers)
	clear(d.Body)
	assert.Equal(t, amqp.Publishing{
		Headers:     amqp.Table{"tenants": []any{amqp.Table{"name": "acme"}}},
		ContentType: "text/plain", ContentEncoding: "gzip", CorrelationId: "7", ReplyTo: "answers", MessageId: "42",
		Timestamp: sent, Type: "order", AppId: "shop", Body: []byte("body"), DeliveryMode: amqp.Persistent,
	}, msg)

	bare := &ladder.Delivery{Delivery: amqp.Delivery{MessageId: "ladder-no-id.X"}}
	assert.Empty(t, bare.Publishing().MessageId, "a consumer made it up")
	assert.NotNil(t, bare.Publishing().Headers)
}
