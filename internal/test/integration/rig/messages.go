package rig

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/patience"
)

// Make20 returns a batch of 20 messages to "work" with short, different delays.
func Make20(t *testing.T) []ladder.Message {
	t.Helper()
	batch := make([]ladder.Message, 20)
	for i := range batch {
		batch[i] = ladder.Message{Destination: "work", Delay: time.Duration(i) * 7 * time.Millisecond}
	}
	return batch
}

// ErrTest is an error for handlers and other callbacks to return.
var ErrTest = errors.New("a handler's error")

// Receive receives from a channel, and fails the test if nothing arrives in time. It reports a
// missing delivery as lost.
func Receive[T any](tb testing.TB, ch <-chan T) T {
	tb.Helper()
	select {
	case v := <-ch:
		return v
	case <-time.After(patience.Limit):
		failure := "nothing came"
		if _, ok := any(*new(T)).(*ladder.Delivery); ok {
			failure = brokertest.LostOrEarly + failure
		}
		require.Fail(tb, failure)
		panic("unreachable")
	}
}

// Body returns the body of the message with a number.
func Body(i int) []byte { return fmt.Appendf(nil, "message %d", i) }

// NumberOf returns the number that is the ID of a message.
func NumberOf(d *ladder.Delivery) int {
	var n int
	if _, err := fmt.Sscan(d.MessageId, &n); err != nil {
		panic(err)
	}
	return n
}
