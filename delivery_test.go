package ladder_test

import (
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder"
)

func TestDeliveryPublishing(t *testing.T) {
	t.Parallel()
	nested, sent := amqp.Table{"name": "acme"}, time.Unix(1e9, 0)
	d := &ladder.Delivery{
		Headers: amqp.Table{
			"tenants": []any{nested}, "CC": []any{"a"}, "BCC": []any{"b"}, "x-death": []any{},
			ladder.HeaderAttempt: 2, ladder.HeaderFailureReason: "busy", ladder.HeaderNotBefore: 1,
		},
		ContentType: "text/plain", ContentEncoding: "gzip", CorrelationId: "7", ReplyTo: "answers", MessageId: "42",
		Timestamp: sent, Type: "order", AppId: "shop", Body: []byte("body"),
		UserId: "alice", Expiration: "1000", Priority: 5,
	}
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

	bare := &ladder.Delivery{MessageId: "ladder-no-id.X"}
	assert.Empty(t, bare.Publishing().MessageId, "a consumer made it up")
	assert.NotNil(t, bare.Publishing().Headers)
}

func TestParseDelivery(t *testing.T) {
	t.Parallel()
	l := mustLadder(t, ladder.Config{Levels: 3})
	due := time.UnixMilli(time.Now().UnixMilli() - 1500)
	consumers := amqp.Table{
		ladder.HeaderDestination: "mail.due", ladder.HeaderAttempt: int64(4),
		ladder.HeaderFailureQueue: "mailer", ladder.HeaderFailureReason: "it failed",
	}
	failure := &ladder.Failure{Queue: "mailer", Reason: "it failed"}
	with := func(headers amqp.Table, key string, value any) amqp.Table {
		headers = maps.Clone(headers)
		headers[key] = value
		return headers
	}
	for name, c := range map[string]struct {
		d    amqp.Delivery
		want ladder.Delivery
	}{
		"through the delivery exchange": {
			amqp.Delivery{
				Exchange: l.DeliveryExchange(), RoutingKey: "0.0.0.mail.due",
				Headers: amqp.Table{ladder.HeaderNotBefore: due.UnixMilli(), "x-death": []any{}, "own": 1},
			},
			ladder.Delivery{Destination: "mail.due", NotBefore: due, Attempt: 1, Headers: amqp.Table{ladder.HeaderNotBefore: due.UnixMilli(), "own": 1}},
		},
		"for another attempt": {
			amqp.Delivery{Exchange: l.Level(0), RoutingKey: "0.1.0." + l.RetryDestination("mailer"), Headers: consumers},
			ladder.Delivery{Destination: "mail.due", Attempt: 4, Failure: failure, Headers: consumers},
		},
		"in the failed queue": {
			amqp.Delivery{RoutingKey: "mailer.failed", Headers: consumers},
			ladder.Delivery{Destination: "mail.due", Attempt: 4, Failure: failure, Headers: consumers},
		},
		"in the failed queue, by a delivery limit": {
			amqp.Delivery{RoutingKey: "mailer.failed", Headers: with(consumers, "x-death", []any{
				amqp.Table{"exchange": l.DeliveryExchange(), "routing-keys": []any{"0.0.0." + l.RetryDestination("mailer")}, "queue": "mailer"},
			})},
			ladder.Delivery{Destination: "mail.due", Attempt: 4, Failure: failure, Headers: consumers},
		},
		"with a consumer's headers, forged by its publisher": {
			amqp.Delivery{Exchange: l.DeliveryExchange(), RoutingKey: "0.0.0.mail", Headers: consumers},
			ladder.Delivery{Destination: "mail", Attempt: 1},
		},
		"with forged headers from elsewhere": {
			amqp.Delivery{Exchange: "orders", RoutingKey: "placed", Headers: consumers},
			ladder.Delivery{Destination: "placed", Attempt: 1},
		},
		"with forged headers, and dead-lettered": {
			amqp.Delivery{RoutingKey: "mailer.failed", Headers: with(consumers, "x-death", []any{
				amqp.Table{"exchange": "orders", "routing-keys": []any{"placed"}, "queue": "mailer"},
			})},
			ladder.Delivery{Destination: "mailer.failed", Attempt: 1},
		},
		"with a malformed key and a forged past": {
			amqp.Delivery{Exchange: l.DeliveryExchange(), RoutingKey: "a.b.c.mail", Headers: amqp.Table{"x-death": []any{
				amqp.Table{"exchange": l.DeliveryExchange(), "routing-keys": []any{"0.0.0.refund"}, "queue": "mailer"},
			}}},
			ladder.Delivery{Destination: "a.b.c.mail", Attempt: 1},
		},
		"through a level": {
			amqp.Delivery{Exchange: l.Level(1), RoutingKey: "1.0.0.mail"},
			ladder.Delivery{Destination: "mail", Attempt: 1},
		},
		"dead-lettered by the queue that it had come to": {
			amqp.Delivery{RoutingKey: "mailer.failed", Headers: amqp.Table{"x-death": []any{
				amqp.Table{"exchange": "orders", "routing-keys": []any{"an.order"}, "queue": "between"},
				amqp.Table{"exchange": l.DeliveryExchange(), "routing-keys": []any{"0.1.0.mail.due"}, "queue": "mailer"},
				"not of the broker",
			}}},
			ladder.Delivery{Destination: "mail.due", Attempt: 1, Headers: amqp.Table{}},
		},
		"dead-lettered, and never in a ladder": {
			amqp.Delivery{RoutingKey: "orders.failed", Headers: amqp.Table{"x-death": []any{
				amqp.Table{"exchange": "orders", "routing-keys": []any{"0.1.0.mail.due"}, "queue": "orders"},
			}}},
			ladder.Delivery{Destination: "orders.failed", Attempt: 1, Headers: amqp.Table{}},
		},
		"from elsewhere, with a key like the ladder's": {
			amqp.Delivery{Exchange: "orders", RoutingKey: "1.0.0.mail"},
			ladder.Delivery{Destination: "1.0.0.mail", Attempt: 1},
		},
		"with a key that is not the ladder's": {
			amqp.Delivery{Exchange: l.DeliveryExchange(), RoutingKey: "a.b.c.mail"},
			ladder.Delivery{Destination: "a.b.c.mail", Attempt: 1},
		},
		"with headers of other types": {
			amqp.Delivery{RoutingKey: "q", Headers: amqp.Table{ladder.HeaderNotBefore: "soon", ladder.HeaderAttempt: int32(2)}},
			ladder.Delivery{Destination: "q", Attempt: 2, Headers: amqp.Table{ladder.HeaderNotBefore: "soon", ladder.HeaderAttempt: int32(2)}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			before := fmt.Sprint(c.d.Headers)
			earliest := time.Since(due)
			got := l.ParseDelivery(c.d)
			latest := time.Since(due)
			assert.Equal(t, c.want.Destination, got.Destination)
			assert.True(t, c.want.NotBefore.Equal(got.NotBefore))
			assert.Equal(t, c.want.Attempt, got.Attempt)
			assert.Equal(t, c.want.Failure, got.Failure)
			assert.Len(t, got.Headers, len(c.want.Headers))
			for key, value := range c.want.Headers {
				assert.Equal(t, value, got.Headers[key])
			}
			assert.Equal(t, before, fmt.Sprint(c.d.Headers), "the raw message is as it was")
			if c.want.NotBefore.IsZero() {
				assert.Zero(t, got.Lateness)
			} else {
				assert.GreaterOrEqual(t, got.Lateness, earliest)
				assert.LessOrEqual(t, got.Lateness, latest)
			}
		})
	}
}

func TestExchangeWithTooManyLevelsBelongsToNoLadder(t *testing.T) {
	t.Parallel()
	for _, levels := range []string{"100", "4611686018427387904", "99999999999999999999"} {
		exchange := "shop." + levels + "x1s.delivery"
		death := amqp.Table{"queue": "orders", "exchange": exchange, "routing-keys": []any{"0.1.mail"}}
		d := small(t).ParseDelivery(amqp.Delivery{Exchange: exchange, RoutingKey: "orders", Headers: amqp.Table{"x-death": []any{death}}})
		assert.Equal(t, "orders", d.Destination)
	}
}

func TestForgedOriginalsReplaceNoProperty(t *testing.T) {
	t.Parallel()
	for _, forged := range []any{strings.Repeat("x", 256), strings.Repeat("\xff", 256), "amq.rabbitmq.reply-to", int64(1)} {
		originals := amqp.Table{"ladder-reply-to": forged, "ladder-type": forged}
		d := small(t).ParseDelivery(amqp.Delivery{ReplyTo: "replies", Type: "order", Headers: amqp.Table{"ladder-originals": originals}})
		assert.Equal(t, "replies", d.ReplyTo)
		assert.Equal(t, "order", d.Type)
	}
}

func TestANativeDelayIsNotAge(t *testing.T) {
	t.Parallel()
	const header = "x-opt-delivery-time"
	sent := time.Unix(1_700_000_000, 0)
	due := sent.Add(time.Hour)
	for name, c := range map[string]struct {
		timestamp time.Time
		headers   amqp.Table
		want      time.Time
	}{
		"an integer":          {sent, amqp.Table{header: due.UnixMilli()}, due},
		"a timestamp":         {sent, amqp.Table{header: due}, due},
		"no Timestamp":        {time.Time{}, amqp.Table{header: due.UnixMilli()}, due},
		"due when it is sent": {due, amqp.Table{header: sent.UnixMilli()}, due},
		"a string":            {sent, amqp.Table{header: fmt.Sprint(due.UnixMilli())}, sent},
		"a float":             {sent, amqp.Table{header: float64(due.UnixMilli())}, sent},
		"seconds":             {time.Time{}, amqp.Table{header: due.Unix()}, time.Time{}},
		"a held message":      {sent, amqp.Table{header: due.UnixMilli() + 1, ladder.HeaderNotBefore: due.UnixMilli()}, due},
	} {
		d := mustLadder(t, ladder.Config{}).ParseDelivery(amqp.Delivery{RoutingKey: "mailer", Timestamp: c.timestamp, Headers: c.headers})
		assert.WithinDuration(t, c.want, d.FirstDue, 0, name)
	}
}
