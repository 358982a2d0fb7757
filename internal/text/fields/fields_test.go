package fields_test

import (
	"maps"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/fields"
)

func TestOfFailedKeepsTheStoredProperties(t *testing.T) {
	t.Parallel()
	d := &ladder.Delivery{
		MessageId: "order-17",
		UserId:    "alice",
		Priority:  3,
		Headers:   amqp.Table{"tenant": "north", ladder.HeaderFailureReason: "broken"},
	}
	m := fields.OfFailed(d)
	assert.Equal(t, amqp.Table{"message_id": "order-17", "user_id": "alice", "priority": uint8(3)}, fields.Properties(m))
	assert.Equal(t, amqp.Table{"tenant": "north"}, m.Headers)
	assert.Len(t, d.Headers, 2)
}

func TestFlatten(t *testing.T) {
	t.Parallel()
	entries := amqp.Table{
		"a":     amqp.Table{"b": []any{int32(1), []byte("two"), []byte{0, 255}}},
		"empty": "",
		"none":  []any{},
		"price": amqp.Decimal{Scale: 2, Value: 1250},
	}
	want := []string{"a.b[0]=1", "a.b[1]=two", "a.b[2]=0x00ff", `empty=""`, "none=[]", "price=12.50"}
	for limit := 1; limit <= len(want); limit++ {
		var got []string
		for name, value := range fields.Flatten(entries) {
			got = append(got, name+"="+value)
			if len(got) == limit {
				break
			}
		}
		assert.Equal(t, want[:limit], got)
	}
}

func TestFlattenShortensLongPaths(t *testing.T) {
	t.Parallel()
	entries := amqp.Table{"last": []any{"a", "b"}}
	for range 29 {
		entries = amqp.Table{strings.Repeat("я", 127): entries}
	}
	got := maps.Collect(fields.Flatten(amqp.Table{"first": entries}))
	assert.Len(t, got, 2)
	for name := range got {
		assert.Less(t, len(name), 600)
		assert.Regexp(t, `^first\.я+…я+\.last\[[01]\]$`, name)
	}
}
