package copies

import (
	"strconv"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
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
	f, ok := FollowUpOf(copied, "orders", "review")
	require.True(t, ok)
	assert.Equal(t, "17~bbb463bde25352e9", f.ID())
	assert.Equal(t, "17~2127ed2b9bf5f844", f.IDOfAllRounds())
}

func TestOnlyACopyWithItsQueueAndItsIDIsAFollowUp(t *testing.T) {
	t.Parallel()
	copied := passOn(&amqp.Delivery{MessageId: "17"}, "orders")
	_, inAnotherQueue := FollowUpOf(copied, "invoices", "paid")
	assert.False(t, inAnotherQueue)
	copied.MessageId = "review:17"
	_, withAnotherID := FollowUpOf(copied, "orders", "paid")
	assert.False(t, withAnotherID)
}

func TestHeaderKeepsTheLatestQueues(t *testing.T) {
	t.Parallel()
	d := &amqp.Delivery{MessageId: "17"}
	for i := range 1000 {
		d = passOn(passOn(d, "orders"), "pod-"+strconv.Itoa(i))
	}
	assert.Less(t, len(d.Headers[Header].(string)), 1500)
	f, _ := FollowUpOf(d, "orders", "paid")
	assert.Equal(t, 1000, f.round)
}

func FuzzFollowUp(f *testing.F) {
	f.Add("", "17")
	f.Add(digest("orders", "17")+":9223372036854775807:x y", "17")
	f.Add(digest("orders", "17")+": ::", "17")
	f.Add("x"+digest("orders", "17")+":1:a", "17")
	f.Add("\xff", strings.Repeat("é", 127))
	f.Fuzz(func(t *testing.T, header, id string) {
		d := &amqp.Delivery{MessageId: id, Headers: amqp.Table{Header: header}}
		before, _ := FollowUpOf(d, "orders", "paid")
		after, ok := FollowUpOf(passOn(d, "orders"), "orders", "paid")
		require.True(t, ok)
		assert.Equal(t, before.round+1, after.round)
		assert.LessOrEqual(t, len(after.ID()), 255)
	})
}
