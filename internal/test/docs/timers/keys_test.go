package timers

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
)

// orderPlaced schedules a reminder to pay the order.
func orderPlaced(ctx context.Context, timers *timer.Timers, db timer.DB, order string) error {
	_, err := timers.Schedule(ctx, db, timer.Timer{
		Destination: "payment.reminder", Key: order, Delay: 72 * time.Hour, Body: []byte(order),
	})
	return err
}

// orderPaid cancels the reminder. It is no error if the reminder was already sent.
func orderPaid(ctx context.Context, timers *timer.Timers, db timer.DB, order string) error {
	_, err := timers.Cancel(ctx, db, "payment.reminder", order)
	return err
}

// edited asks to index a document 30 seconds after its last edit.
func edited(ctx context.Context, timers *timer.Timers, db timer.DB, document string) error {
	_, err := timers.Schedule(ctx, db, timer.Timer{
		Destination: "document.index", Key: document, Delay: 30 * time.Second, Body: []byte(document),
	})
	return err
}

// commented notifies a user in ten minutes, unless a notification is already waiting.
func commented(ctx context.Context, timers *timer.Timers, db timer.DB, user string) error {
	_, err := timers.Schedule(ctx, db, timer.Timer{
		Destination: "comments.notify", Key: user, Delay: 10 * time.Minute, Body: []byte(user),
		IfAbsent: true,
	})
	return err
}

// record consumes a destination, and lists each body with the time since the call of record.
func record(b *laddertest.Broker, destination string) *[]string {
	var got []string
	start := time.Now()
	config := ladder.ConsumerConfig{Queue: "recorder", Destinations: []string{destination}}
	b.Consume(config, func(_ context.Context, d *ladder.Delivery) error {
		got = append(got, fmt.Sprintf("%s after %v", d.Body, time.Since(start)))
		return nil
	})
	return &got
}

func TestOnlyTheUnpaidOrderGetsAReminder(t *testing.T) {
	t.Parallel()
	inMemory(t, func(t *testing.T, b *laddertest.Broker, timers *timer.Timers) {
		t.Helper()
		got := record(b, "payment.reminder")
		require.NoError(t, orderPlaced(t.Context(), timers, nil, "17"))
		require.NoError(t, orderPlaced(t.Context(), timers, nil, "18"))
		b.Advance(71 * time.Hour)
		require.NoError(t, orderPaid(t.Context(), timers, nil, "17"))
		b.Drain()
		require.NoError(t, orderPaid(t.Context(), timers, nil, "18"))
		assert.Equal(t, []string{"18 after 72h0m0s"}, *got)
	})
}

func TestABurstOfEditsIsIndexedOnce(t *testing.T) {
	t.Parallel()
	inMemory(t, func(t *testing.T, b *laddertest.Broker, timers *timer.Timers) {
		t.Helper()
		got := record(b, "document.index")
		require.NoError(t, edited(t.Context(), timers, nil, "quiet"))
		for range 5 { // the last edit is at 80 seconds
			require.NoError(t, edited(t.Context(), timers, nil, "busy"))
			b.Advance(20 * time.Second)
		}
		b.Drain()
		assert.Equal(t, []string{"quiet after 30s", "busy after 1m50s"}, *got)
	})
}

func TestAWaitingNotificationIsKept(t *testing.T) {
	t.Parallel()
	inMemory(t, func(t *testing.T, b *laddertest.Broker, timers *timer.Timers) {
		t.Helper()
		got := record(b, "comments.notify")
		for range 5 { // at 0, 4 and 8 minutes, and then at 12 and 16, when the key is free again
			require.NoError(t, commented(t.Context(), timers, nil, "ann"))
			b.Advance(4 * time.Minute)
		}
		b.Drain()
		assert.Equal(t, []string{"ann after 10m0s", "ann after 22m0s"}, *got)
	})
}
