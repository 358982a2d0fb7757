package copies

import (
	"strconv"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
)

// send returns a copy of the message "17" as its receiver gets it.
func send(call *Call, exchange, destination, body string) *amqp.Delivery {
	d := passOn(&amqp.Delivery{MessageId: "17"}, "orders")
	d.Exchange = exchange
	call.Attach(d.Headers)
	msg := amqp.Publishing{MessageId: "17", Headers: d.Headers, Body: []byte(body)}
	CallOf(d.Headers).Add(Copy{Publishing: msg, Exchange: exchange, Destination: destination}, d.Headers)
	return d
}

// Waiting and failed messages have the words, and users' databases have the identifier.
func TestStoredFormsOfASiblingStay(t *testing.T) {
	t.Parallel()
	var call Call
	defer call.End()
	const fromOrders = "11366f2303757b7f:1:268ad70eb5bc4737 "
	const after = fromOrders + "after-70fb360559d21ca0:4172020127692005:"
	send(&call, "", "invoice", "a")
	assert.Equal(t, fromOrders+"sibling-4523540f1504cd17:1f6caf1c76503e0a", send(&call, "", "invoice", "b").Headers[Header])
	send(&call, "events", "order.paid", "a")
	d := send(&call, "", "ship", "a")
	assert.Equal(t, after+"11a2384154b0350d,862417b9e7c3720b.3eeb7e96e59ce40f.268ad70eb5bc4737", d.Headers[Header])
	NewReceiver("office", []string{"invoice"}).MarkFailed(d, "ship")
	assert.Equal(t, after+"shared failed-50220c9b434af95c:", d.Headers[Header])
	assert.Equal(t, "17~fb46ab45ad441bb7", IdentityOf(d, "office", "ship").ID)
}

func TestCopyNamesOnlyTheLatestTargets(t *testing.T) {
	t.Parallel()
	var call Call
	defer call.End()
	for i := range 10_000 {
		send(&call, "", strconv.Itoa(i), "")
	}
	d := send(&call, "", "last", "")
	assert.Less(t, len(d.Headers[Header].(string)), 700)
	NewReceiver("office", []string{strconv.Itoa(10_000 - maxEarlier)}).MarkIfSibling(d, "last")
	assert.True(t, IdentityOf(d, "office", "last").IsSibling)
}

func TestCallsOfOneMessageStayApart(t *testing.T) {
	t.Parallel()
	var call, duplicate Call
	defer call.End()
	defer duplicate.End()
	send(&call, "", "ship", "a")
	assert.False(t, IdentityOf(send(&duplicate, "", "ship", "b"), "office", "ship").IsSibling)
}

func TestCallIsForgottenAtItsEnd(t *testing.T) {
	t.Parallel()
	var call Call
	during := amqp.Table{Header: "word"}
	call.Attach(during)
	assert.Same(t, &call, CallOf(during))
	call.End()
	assert.Nil(t, CallOf(during))
	afterwards := amqp.Table{Header: "word"}
	call.Attach(afterwards)
	assert.Nil(t, CallOf(afterwards))
}
