package publishing_test

import (
	"math"
	"math/bits"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// TestPublishWithSlack checks the keys that publishers write. With a unit of a minute, a message
// can be written that long after the call.
func TestPublishWithSlack(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	const delay = 1023 * time.Minute
	url := brokertest.VHost(t)
	brokertest.UseLevels(t, url)
	publisher := func(slack float64) (*ladder.Publisher, *fixture.Outcomes) {
		o := &fixture.Outcomes{}
		l := fixture.MustLadder(t, ladder.Config{Name: "slack", Unit: time.Minute, Levels: 12, Slack: slack})
		return fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: o})}), o
	}
	exact, exactOutcomes := publisher(0)
	loose, looseOutcomes := publisher(0.01)
	for _, c := range []struct {
		name     string
		p        *ladder.Publisher
		outcomes *fixture.Outcomes
		opts     []ladder.PublishOption
		hops     int
	}{
		{"exact", exact, exactOutcomes, nil, 10},
		{"the ladder's slack", loose, looseOutcomes, nil, 1},
		{"no slack instead of the ladder's", loose, looseOutcomes, []ladder.PublishOption{ladder.WithSlack(0)}, 10},
		{"less slack than the ladder's", loose, looseOutcomes, []ladder.PublishOption{ladder.WithSlack(1)}, 10},
		{"slack of this publish alone", exact, exactOutcomes, []ladder.PublishOption{ladder.WithSlack(2 * time.Minute)}, 1},
		{"the last option counts", exact, exactOutcomes, []ladder.PublishOption{ladder.WithSlack(-1), ladder.WithSlack(2 * time.Minute)}, 1},
		{"a window that ends too soon by the time that has passed", exact, exactOutcomes, []ladder.PublishOption{ladder.WithSlack(time.Minute)}, 10},
		{"longest slack", exact, exactOutcomes, []ladder.PublishOption{ladder.WithSlack(math.MaxInt64)}, 1},
	} {
		before, _ := c.outcomes.Seen()
		require.NoError(t, c.p.PublishDelayed(testwait.Context(t), "work", delay, amqp.Publishing{}, c.opts...), c.name)
		require.NoError(t, c.p.PublishAt(testwait.Context(t), "work", time.Now().Add(delay), amqp.Publishing{}, c.opts...), c.name)
		require.NoError(t, c.p.PublishBatch(testwait.Context(t), []ladder.Message{
			{Destination: "work", Delay: delay}, {Destination: "work", At: time.Now().Add(delay)},
		}, c.opts...), c.name)
		events, _ := c.outcomes.Seen()
		require.Len(t, events[len(before):], 4, c.name)
		for _, e := range events[len(before):] {
			assert.Equal(t, c.hops, e.Hops, c.name)
		}
	}
}

func TestPublishRefusesNegativeSlack(t *testing.T) {
	t.Parallel()
	l, url, got := fixture.Declared(t)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	for _, slack := range []time.Duration{-1, math.MinInt64} {
		for _, err := range []error{
			p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}, ladder.WithSlack(slack)),
			p.PublishAt(testwait.Context(t), "work", time.Now(), amqp.Publishing{}, ladder.WithSlack(slack)),
			p.PublishBatch(testwait.Context(t), []ladder.Message{{Destination: "work"}, {Destination: "work"}}, ladder.WithSlack(slack)),
		} {
			require.ErrorIs(t, err, ladder.ErrInvalidMessage)
			assert.ErrorContains(t, err, "WithSlack "+slack.String()+": must not be negative")
			assert.True(t, ladder.SafeToRetry(err))
		}
	}
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{MessageId: "the only one"}))
	list := got.WaitFor(t, 1)
	require.Len(t, list, 1)
	assert.Equal(t, "the only one", list[0].MessageId)
}

// TestSlackThroughTheBroker sends messages whose delay has only 1 bits. With slack they take one
// hop, and still never arrive early.
func TestSlackThroughTheBroker(t *testing.T) {
	t.Parallel()
	const messages, delay, slack = 50, 1270 * time.Millisecond, 400 * time.Millisecond
	l := fixture.MustLadder(t, ladder.Config{Name: "slack", Unit: 10 * time.Millisecond, Levels: 9})
	url := brokertest.VHost(t)
	ch := fixture.Declare(t, l, url)
	fixture.DeclareBound(t, ch, l, "work", "work")
	got := fixture.Collect(t, ch, l, "work")
	o := &fixture.Outcomes{}
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: o})})

	batch := make([]ladder.Message, messages)
	for i := range batch {
		batch[i] = ladder.Message{Destination: "work", Delay: delay, Publishing: amqp.Publishing{Body: fixture.Body(i)}}
	}
	called := time.Now()
	require.NoError(t, p.PublishBatch(testwait.Context(t), batch, ladder.WithSlack(slack)))
	events, _ := o.Seen()
	require.Len(t, events, messages)

	list := got.WaitFor(t, messages)
	fixture.RequireOnTime(t, list)
	require.Len(t, list, messages)
	for _, a := range list {
		// The header has the requested due time, so the lateness includes the slack.
		assert.WithinRange(t, a.NotBefore, called.Add(delay-time.Millisecond), called.Add(delay+time.Second))
		units, _, err := l.ParseKey(a.RoutingKey)
		require.NoError(t, err)
		// 127 units take seven hops. Two are allowed for a machine that takes 0.5 s to write a
		// message.
		assert.LessOrEqual(t, bits.OnesCount64(units), 2)
		assert.LessOrEqual(t, time.Duration(units)*10*time.Millisecond, delay+slack)
	}
	for _, e := range events {
		assert.LessOrEqual(t, e.Hops, 2)
	}
}

// TestSlackAfterAnOutage publishes while the broker is unreachable. The message is sent with the
// rest of the delay and the rest of the window.
func TestSlackAfterAnOutage(t *testing.T) {
	t.Parallel()
	const delay, outage, slack = 6 * time.Second, 3 * time.Second, time.Second
	l := fixture.MustLadder(t, ladder.Config{Name: "slack", Unit: 100 * time.Millisecond, Levels: 8})
	p, got, reconnect := cutOffPublisher(t, l)
	began := time.Now()
	time.AfterFunc(outage, reconnect)
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", delay, amqp.Publishing{}, ladder.WithSlack(slack)))

	list := got.WaitFor(t, 1)
	fixture.RequireOnTime(t, list)
	units, _, err := l.ParseKey(list[0].RoutingKey)
	require.NoError(t, err)
	// It was not written before the outage was over.
	wait := time.Duration(units) * 100 * time.Millisecond
	assert.LessOrEqual(t, wait, list[0].NotBefore.Add(time.Millisecond+slack).Sub(began.Add(outage)))
	assert.LessOrEqual(t, bits.OnesCount64(units), 2)
}
