package operating_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

const reminderKey = "appointment-4711"

var byReminderKey = ops.Filter{Text: reminderKey}

// sendReminder publishes a message with a timer key and a deadline, as a relay does.
func (s *site) sendReminder(delay time.Duration, deadline time.Time) {
	s.Helper()
	p, err := openLevelPublisher(s.ladder, ladder.PublisherConfig{Connection: fixture.Patient(s.url)})
	require.NoError(s, err)
	asRelay := fixture.Internals.SplitDestinations(func(destination string) (string, string) { return "", destination })
	msg := amqp.Publishing{MessageId: "reminder", Headers: amqp.Table{ladder.HeaderTimerKey: reminderKey}}
	require.NoError(s, p.PublishDelayed(testwait.Context(s), "remind", delay, msg, asRelay, ladder.WithDeadline(deadline)))
	require.NoError(s, p.Close(testwait.Context(s)))
}

func TestOnlyAReplayOfAFailedMessageDropsItsDeadline(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, withJournal(fixture.Slow()))
	ctx := fixture.Unhurried(t)
	require.NoError(t, s.operator.Declare(ctx)) // with the journal
	deadline := time.Now().Truncate(time.Millisecond)
	s.sendReminder(40*time.Minute, deadline)
	s.does(1)(s.operator.Realign(ctx, nil))
	waiting := s.scanDelayed()["reminder"]
	assert.Equal(t, reminderKey, waiting.TimerKey)
	assert.WithinDuration(t, deadline, waiting.Expires, 0)

	s.does(1)(s.operator.StopDelayed(ctx, ops.ScanConfig{}, byReminderKey.Delayed))
	s.do(func(ch *amqp.Channel) error { return s.ladder.Bind(ctx, ch, boundQueue, "remind") })
	s.does(1)(s.operator.ReplayStopped(ctx, ops.ReplayStoppedConfig{Now: true}, byReminderKey.Delayed))
	s.waitForDepth(boundQueue, 1)

	got := &fixture.Arrivals{}
	config := ladder.ConsumerConfig{Connection: fixture.Patient(s.url), Queue: boundQueue, Retry: ladder.FixedSteps{40 * time.Minute}}
	fixture.Start(t, s.ladder, config, func(ctx context.Context, d *ladder.Delivery) error {
		return errors.Join(collecting(got)(ctx, d), errors.New("the provider is down"))
	})
	s.waitForDepth(ladder.FailedQueue(boundQueue), 1)
	failed, err := s.operator.ListFailed(ctx, boundQueue, 1)
	require.NoError(t, err)
	require.Len(t, failed, 1)
	assert.Contains(t, failed[0].Failure.Reason, ladder.ErrTooOld.Error())
	assert.WithinDuration(t, deadline, failed[0].Expires, 0)

	s.does(1)(s.operator.CorrectFailed(ctx, boundQueue, byReminderKey.Failed, []byte("new"), ops.AllowExpired()))
	replayed := got.WaitFor(t, 1)[0]
	assert.Equal(t, reminderKey, replayed.TimerKey)
	assert.Zero(t, replayed.Expires)

	query := ops.Query{Filters: []ops.Filter{byReminderKey}}
	awaitJournal(t, s.operator.JournalReader(time.Time{}), func(c *assert.CollectT, j *ops.Journal) {
		var kinds []ops.NoteKind
		for n := range j.History(query) {
			kinds = append(kinds, n.Kind)
			assert.Equal(c, reminderKey, n.TimerKey)
		}
		assert.ElementsMatch(c, []ops.NoteKind{ops.NoteStopped, ops.NoteReplayed, ops.NoteFailed, ops.NoteCorrected, ops.NoteRetried}, kinds)
		assert.Len(c, slices.Collect(j.Retries(query)), 1)
	})
}

func TestReplayLeavesExpiredMessages(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	ctx := fixture.Unhurried(t)
	const queue, expired = "sms", 120 // more than Result.Errors can hold
	s.failIn(queue, nil, 0)
	put := func(n int, failedQueue, header string, at time.Time) {
		s.put(ladder.FailedQueue(queue), n, func(int) amqp.Publishing {
			m := failedIn(failedQueue, header)
			m.Headers[header] = at.UnixMilli()
			return m
		})
	}
	past := time.Now().Add(-time.Hour)
	future := time.Now().Add(time.Hour)
	put(expired, queue, ladder.HeaderDeadline, past)
	put(1, queue, ladder.HeaderDeadline, future)
	put(1, queue, ladder.HeaderExpires, past)
	put(1, "deleted", ladder.HeaderDeadline, future)

	for _, options := range [][]ops.ReplayFailedOption{{ops.DryRun()}, nil} {
		result, err := s.operator.ReplayFailed(ctx, queue, nil, options...)
		require.NoError(t, err)
		assert.Equal(t, []int{2, expired + 1, expired}, []int{result.Done, result.Kept, result.KeptExpired})
		require.Len(t, result.Errors, 2)
		assert.ErrorIs(t, result.Errors[0], ops.ErrExpired)
		assert.ErrorIs(t, result.Errors[1], ladder.ErrUnroutable)
	}
	useful := s.take(queue)
	require.Len(t, useful, 2)
	assert.WithinDuration(t, future, useful[0].Expires, time.Millisecond)
	assert.Zero(t, useful[1].Expires)

	onlyExpired := ops.Filter{Expired: true}.Failed
	result, err := s.operator.CorrectFailed(ctx, queue, onlyExpired, []byte("new"))
	require.NoError(t, err)
	assert.Equal(t, []int{0, 1}, []int{result.Done, result.KeptExpired})

	result, err = s.operator.ReplayFailed(ctx, queue, onlyExpired, ops.AllowExpired())
	require.NoError(t, err)
	assert.Equal(t, ops.Result{Done: expired, Kept: 1}, result)
	for _, d := range s.take(queue) {
		assert.Zero(t, d.Expires)
	}
}

func TestParkedMessageKeepsItsDeadlineAndTimerKey(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	ctx := fixture.Unhurried(t)
	deadline := time.Now().Truncate(time.Millisecond)
	s.sendReminder(0, deadline)
	s.waitForDepth(s.ladder.ParkingQueue(), 1)
	to := s.beside(fixture.Slow(fixture.Named("next")))
	to.declare()
	s.does(1)(s.operator.MoveParked(ctx, to.operator, nil))
	parked, err := to.operator.ListParked(ctx, 1)
	require.NoError(t, err)
	require.Len(t, parked, 1)
	assert.Equal(t, reminderKey, parked[0].TimerKey)
	assert.WithinDuration(t, deadline, parked[0].Expires, 0)
	assert.True(t, ops.Filter{Expired: true}.Parked(parked[0]))

	s.does(1)(to.operator.ReplayParked(ctx, func(ops.Parked) string { return boundDestination }, nil))
	replayed := to.collect().WaitFor(t, 1)[0]
	assert.Equal(t, reminderKey, replayed.TimerKey)
	assert.WithinDuration(t, deadline, replayed.Expires, 0)
}

func TestReplayToAnExchangeDropsTheTimerKey(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	ctx := fixture.Unhurried(t)
	s.do(func(ch *amqp.Channel) error { return ch.QueueBind(boundQueue, "", "amq.fanout", false, nil) })
	events := fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: fixture.Patient(s.url), Exchange: "amq.fanout"})
	require.NoError(t, events.Ping(ctx))
	route, err := s.ladder.Route(0, "remind")
	require.NoError(t, err)
	// The exchange gets the message's routing key, which must not look like one of the ladder's.
	s.publish(route.Exchange, "remind", amqp.Publishing{Headers: amqp.Table{ladder.HeaderTimerKey: reminderKey}})
	s.waitForDepth(s.ladder.ParkingQueue(), 1)
	s.does(1)(s.operator.ReplayParked(ctx, func(ops.Parked) string { return entry.ExchangeAddress("amq.fanout") }, nil))
	assert.NotContains(t, fmt.Sprint(s.collect().WaitFor(t, 1)[0].Headers), reminderKey)
}
