package copies

import (
	"strconv"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
)

// passOn returns a copy that a handler of the queue has made of a message for "paid".
func passOn(d *amqp.Delivery, queue string) *amqp.Delivery {
	copied := &amqp.Delivery{MessageId: d.MessageId, Headers: amqp.Table{}}
	Mark(copied.Headers, d, queue, "paid")
	return copied
}

// Waiting messages have the header, and users' databases have the identifiers.
func TestStoredFormsOfAFollowUpStay(t *testing.T) {
	t.Parallel()
	copied := passOn(&amqp.Delivery{MessageId: "17"}, "orders")
	assert.Equal(t, amqp.Table{"ladder.copies": "11366f2303757b7f:1:268ad70eb5bc4737"}, copied.Headers)
	want := Identity{ID: "17~bbb463bde25352e9", IDOfAllRounds: "17~2127ed2b9bf5f844", Round: 1}
	assert.Equal(t, want, IdentityOf(copied, "orders", "review"))
}

func TestOnlyACopyWithItsQueueAndItsIDIsAFollowUp(t *testing.T) {
	t.Parallel()
	copied := passOn(&amqp.Delivery{MessageId: "17"}, "orders")
	assert.Equal(t, Identity{ID: "17", IDOfAllRounds: "17"}, IdentityOf(copied, "invoices", "paid"))
	copied.MessageId = "review:17"
	assert.Equal(t, Identity{ID: "review:17", IDOfAllRounds: "review:17"}, IdentityOf(copied, "orders", "paid"))
}

func TestHeaderKeepsTheLatestQueues(t *testing.T) {
	t.Parallel()
	d := &amqp.Delivery{MessageId: "17"}
	for i := range 1000 {
		d = passOn(passOn(d, "orders"), "pod-"+strconv.Itoa(i))
	}
	assert.Less(t, len(d.Headers[Header].(string)), 1500)
	assert.Equal(t, 1000, IdentityOf(d, "orders", "paid").Round)
}

func FuzzHeader(f *testing.F) {
	f.Add("", "17")
	f.Add(digest("orders", "17")+":9223372036854775807:x y", "17")
	f.Add(digest("orders", "17")+": ::", "17")
	f.Add("x"+digest("orders", "17")+":1:a", "17")
	f.Add(afterName("paid", "17")+":c:,,# "+siblingName("17")+":", "17")
	f.Add("\xff", strings.Repeat("é", 127))
	f.Fuzz(func(t *testing.T, header, id string) {
		d := &amqp.Delivery{MessageId: id, Headers: amqp.Table{Header: header}}
		before := IdentityOf(d, "orders", "paid")
		NewReceiver("orders", []string{"paid"}).MarkFailed(d, "paid")
		assert.False(t, IdentityOf(d, "orders", "paid").IsSibling, "a replay lets it through")
		after := IdentityOf(passOn(d, "orders"), "orders", "paid")
		if len(strings.Fields(header)) < maxWords {
			assert.Equal(t, before.Round+1, after.Round)
		}
		assert.NotEqual(t, id, after.ID)
		assert.LessOrEqual(t, len(after.ID), 255)
	})
}
