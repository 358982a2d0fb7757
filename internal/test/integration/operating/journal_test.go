package operating_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

func TestJournalTellsTheStoryOfAMessage(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, journalled)
	_, err := s.operator.JournalReader(time.Time{}).Read(fixture.Unhurried(t))
	require.ErrorIs(t, err, ops.ErrNoJournal)

	var calls atomic.Int64
	config := ladder.ConsumerConfig{Connection: fixture.Patient(s.url), Queue: "hooks", Destinations: []string{"hook"}, Retry: ladder.FixedSteps{0}}
	fixture.Start(t, s.ladder, config, func(_ context.Context, d *ladder.Delivery) error {
		if d.MessageId == "ordinary" {
			return nil
		}
		switch n := calls.Add(1); n {
		case 1:
			return fmt.Errorf("quota: %w", ladder.RetryAfter(time.Millisecond))
		case 2, 3:
			return fmt.Errorf("POST https://shop7.example/orders/%d: 503 Service Unavailable", n)
		}
		return nil
	})
	p := fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: config.Connection})
	for _, id := range []string{"ordinary", "order-17"} {
		require.NoError(t, p.Publish(fixture.Unhurried(t), "hook", amqp.Publishing{MessageId: id, Body: []byte("secret")}))
	}
	fixture.WaitForCount(t, s.url, "hooks.failed", 1)
	result, err := s.operator.With(ops.Intent{By: "anna", Filter: "all", Note: "it is back"}).ReplayFailed(fixture.Unhurried(t), "hooks", nil)
	require.NoError(t, err)
	require.Equal(t, 1, result.Done)

	j := awaitJournal(t, s.operator.JournalReader(time.Time{}), func(c *assert.CollectT, j *ops.Journal) {
		assert.Equal(c, []ops.NoteKind{ops.NotePostponed, ops.NoteRetried, ops.NoteFailed, ops.NoteReplayed, ops.NoteSucceeded}, storyOf(j, "order-17"))
	})
	notes := slices.Collect(j.History(ops.Query{Queue: "hooks"}))
	require.Len(t, notes, 5, "an ordinary success has no note")
	assert.Equal(t, "quota: ladder: retry after 1ms", notes[0].Reason)
	assert.Equal(t, []int{1, 1, 2, 0, 1}, []int{notes[0].Attempt, notes[1].Attempt, notes[2].Attempt, notes[3].Attempt, notes[4].Attempt})
	assert.Equal(t, notes[1].Next, notes[2].Due)
	assert.Equal(t, "POST https://shop7.example/orders/3: 503 Service Unavailable", notes[2].Reason)
	assert.Equal(t, "hook", notes[2].Destination)
	assert.Equal(t, []string{"anna", "it is back"}, []string{notes[3].By, notes[3].Reason})
	assert.Empty(t, retriesIn(j))

	failures := j.Failures(ops.Query{}, 0, nil)
	require.Len(t, failures, 2)
	assert.Equal(t, ops.Failures{
		Queue: "hooks", Cause: "POST https://shop7.example/orders/…: 503 Service Unavailable", Retried: 1, Failed: 1, First: notes[1].Time, Last: notes[2].Time,
		Reason: "POST https://shop7.example/orders/…: 503 Service Unavailable",
	}, failures[0])

	actions := j.Actions(ops.Query{})
	require.Len(t, actions, 1)
	assert.Equal(t, ops.Action{
		Time: actions[0].Time, Kind: ops.ActionReplay, Queue: "hooks", By: "anna", Filter: "all", Note: "it is back", Count: 1, Program: actions[0].Program,
	}, actions[0])
}

func TestJournalShowsWhoHoldsBack(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, journalled)
	config := ladder.ConsumerConfig{Connection: fixture.Patient(s.url), Queue: "hooks", Destinations: []string{"hook"}}
	stop := fixture.Start(t, s.ladder, config, func(context.Context, *ladder.Delivery) error {
		return ladder.UnavailableFor(errors.New("the provider is down"), time.Hour)
	})
	before := time.Now().Truncate(time.Millisecond)
	p := fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: config.Connection})
	require.NoError(t, p.Publish(fixture.Unhurried(t), "hook", amqp.Publishing{}))

	r := s.operator.JournalReader(time.Time{})
	j := awaitJournal(t, r, func(c *assert.CollectT, j *ops.Journal) { assert.Len(c, retriesIn(j), 1) })
	holds := j.Holds(ops.Query{})
	require.Len(t, holds, 1)
	assert.Equal(t, ops.Hold{
		Queue: "hooks", Since: holds[0].Since, Reason: "the provider is down", Consumers: 1,
		NextProbe: holds[0].Since.Add(time.Hour), LastError: "the provider is down",
	}, holds[0])
	assert.WithinRange(t, holds[0].Since, before, time.Now())

	require.NoError(t, stop())
	awaitJournal(t, r, func(c *assert.CollectT, j *ops.Journal) { assert.Empty(c, j.Holds(ops.Query{})) })
}

func TestJournalNotesActionsWithoutBeingToldOfIt(t *testing.T) {
	t.Parallel()
	s, ctx := newSite(t, brokertest.For(t).Broker, journalled), fixture.Unhurried(t)
	require.NoError(t, s.operator.Declare(ctx, ops.ConsumerObjects{Queue: "hooks"}))
	for _, id := range []string{"a", "b"} {
		s.publish("", "hooks.failed", amqp.Publishing{MessageId: id, Headers: amqp.Table{ladder.HeaderFailureQueue: "hooks", ladder.HeaderFailureReason: "gone"}})
	}
	without := journalled
	without.Journal = false
	intent := ops.Intent{By: "anna", Unnoted: func(err error) { assert.NoError(t, err) }}
	o := s.beside(without, withoutAPI).operator.With(intent)

	require.NoError(t, o.Pause(ctx, "hooks"))
	require.Error(t, o.Pause(ctx, "missing"))
	_, err := o.ReplayFailed(ctx, "hooks", nil, ops.DryRun())
	require.NoError(t, err)
	_, err = o.CorrectFailed(ctx, "hooks", func(d *ladder.Delivery) bool { return d.MessageId == "a" }, []byte("new"))
	require.NoError(t, err)
	_, err = o.DropFailed(ctx, "hooks", "a test order", nil)
	require.NoError(t, err)
	require.NoError(t, o.Resume(ctx, "hooks"))
	_, err = s.operator.With(intent).Realign(ctx, nil)
	require.NoError(t, err)
	o.NoteAction(ctx, "cancel timers", 7)

	j := s.journal()
	var done []string
	for _, a := range j.Actions(ops.Query{}) {
		done = append(done, fmt.Sprintf("%s: %s %s %d %q", a.By, a.Kind, a.Queue, a.Count, a.Note))
	}
	assert.Equal(t, []string{
		`anna: pause hooks 1 ""`, `anna: correct hooks 1 ""`, `anna: drop hooks 1 "a test order"`, `anna: resume hooks 1 ""`,
		`anna: realign  0 ""`, `anna: cancel timers  7 ""`,
	}, done)
	assert.Equal(t, []ops.NoteKind{ops.NoteCorrected}, storyOf(j, "a"))
	assert.Equal(t, []ops.NoteKind{ops.NoteDropped}, storyOf(j, "b"))
}

func TestJournalNotesALateFirstAttempt(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, journalled)
	fixture.Start(t, s.ladder, ladder.ConsumerConfig{Connection: fixture.Patient(s.url), Queue: "hooks"}, func(context.Context, *ladder.Delivery) error { return nil })
	due := time.Now().Add(-time.Hour).UnixMilli()
	s.publish("", "hooks", amqp.Publishing{MessageId: "late", Headers: amqp.Table{ladder.HeaderNotBefore: due}})
	j := awaitJournal(t, s.operator.JournalReader(time.Time{}), func(c *assert.CollectT, j *ops.Journal) {
		assert.Equal(c, []ops.NoteKind{ops.NoteLate}, storyOf(j, "late"))
	})
	assert.Equal(t, time.UnixMilli(due), slices.Collect(j.History(ops.Query{}))[0].Due)
}

// Before RabbitMQ 4.3, the messages that are prefetched when a hold begins are published again.
func TestJournalHasNoNoteOfMessagesThatOnlyWaitedForAHold(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, journalled)
	require.NoError(t, s.operator.Declare(fixture.Unhurried(t), ops.ConsumerObjects{Queue: "hooks"}))
	const messages = 5
	for i := range messages {
		s.publish("", "hooks", amqp.Publishing{MessageId: strconv.Itoa(i)})
	}
	var calls atomic.Int64
	config := ladder.ConsumerConfig{Connection: fixture.Patient(s.url), Queue: "hooks", Concurrency: 1, Prefetch: messages}
	fixture.Start(t, s.ladder, config, func(context.Context, *ladder.Delivery) error {
		if calls.Add(1) == 1 {
			return ladder.UnavailableFor(errors.New("down"), time.Second)
		}
		return nil
	})
	s.until("all are handled", func() bool { return calls.Load() > messages })
	s.publish("", "hooks", amqp.Publishing{MessageId: "last", Headers: amqp.Table{ladder.HeaderDestination: "hook"}})
	j := awaitJournal(t, s.operator.JournalReader(time.Time{}), func(c *assert.CollectT, j *ops.Journal) {
		assert.NotEmpty(c, storyOf(j, "last"))
		assert.Len(c, storyOf(j, "0"), 2)
	})
	assert.ElementsMatch(t, []string{"0", "0", "last"}, messagesIn(j))
}

func TestJournalEndsTheWaitOfAParkedRetryThatIsDropped(t *testing.T) {
	t.Parallel()
	s, ctx := newSite(t, brokertest.For(t).Broker, journalled), fixture.Unhurried(t)
	require.NoError(t, s.operator.Declare(ctx))
	due := time.Now().Add(-time.Hour).UnixMilli()
	s.publish(s.ladder.JournalStream(), "", amqp.Publishing{Body: fmt.Appendf(nil,
		`{"journal":1,"time":%d}`+"\n"+`{"kind":"retried","time":%[1]d,"queue":"gone","id":"m","next":%[1]d}`, due)})
	s.publish("", s.ladder.ParkingQueue(), amqp.Publishing{MessageId: "m", Headers: amqp.Table{ladder.HeaderFailureQueue: "gone", ladder.HeaderNotBefore: due}})
	require.Len(t, retriesIn(s.journal()), 1)
	_, err := s.operator.DropParked(ctx, "the service is gone", nil)
	require.NoError(t, err)
	assert.Empty(t, retriesIn(s.journal()))
}
