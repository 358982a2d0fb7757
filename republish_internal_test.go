package ladder

import (
	"fmt"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/confirm"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/wire"
)

// failedCopy lets a delivery fail, and returns what the failed queue gets.
func failedCopy(t *testing.T, raw amqp.Delivery) (stored amqp.Publishing) {
	t.Helper()
	l, err := New(Config{})
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		peer := confirm.Peer{Version: "4.3.6", FrameSize: defaultFrame}
		trial := newDeliveryTrial(t, l, peer, ConsumerConfig{}, Permanent(assert.AnError))
		trial.handle(raw)
		stored = trial.sender.stored[0]
	})
	return stored
}

func TestFailedMessageLosesOnlyTheHeadersThatCannotBeSent(t *testing.T) {
	t.Parallel()
	for name, addOddHeader := range map[string]func(*amqp.Delivery){
		"no room for an ID": func(d *amqp.Delivery) { fillFrame(d, defaultFrame) },
		"many small headers": func(d *amqp.Delivery) {
			for i := range 6549 {
				d.Headers[fmt.Sprintf("header-%07d", i)] = int32(i)
			}
			fillFrame(d, defaultFrame)
		},
		"decimals that grow as text": func(d *amqp.Delivery) {
			d.Headers["x-prices"] = slices.Repeat([]any{amqp.Decimal{Scale: 255}}, 600)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			raw := amqp.Delivery{RoutingKey: trialQueue, Headers: amqp.Table{"tenant": "acme"}, Body: []byte("body")}
			addOddHeader(&raw)
			stored := failedCopy(t, raw)
			assert.Equal(t, raw.Body, stored.Body)
			assert.Equal(t, "acme", stored.Headers["tenant"])
			assert.Equal(t, trialQueue, stored.Headers[HeaderFailureQueue])
			assert.Regexp(t, "^"+wire.DroppedHeadersReason+".*"+assert.AnError.Error(), stored.Headers[HeaderFailureReason])
		})
	}
}

func TestFailedMessageHasNoMoreHeadersThanCanBeRead(t *testing.T) {
	t.Parallel()
	originals := amqp.Table{}
	for i := range table.MaxElements {
		originals[strconv.Itoa(i)] = nil
	}
	stored := failedCopy(t, amqp.Delivery{RoutingKey: trialQueue, Headers: amqp.Table{"own": nil, originalsHeader: originals}})
	assert.Contains(t, stored.Headers[HeaderFailureReason], wire.DroppedHeadersReason)
}
