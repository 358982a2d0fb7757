package operating_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

func TestBacklogsShowThePastOfQueues(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	const name = "Größe (a|b)/ ?#%"
	ch, err := s.conn.Channel()
	require.NoError(t, err)
	for _, queue := range []string{name, name + ".failed"} {
		_, err = ch.QueueDeclare(queue, true, false, false, false, nil)
		require.NoError(t, err)
	}
	var names []string // more than fit into one request
	for i := range 40 {
		names = append(names, fmt.Sprint(strings.Repeat("ü", 100), i))
	}
	var all map[string]ops.Backlog
	var published int64
	s.until("the statistics show the growth", func() bool {
		// The queue keeps growing, because a rate covers only half a minute.
		require.NoError(t, ch.Publish("", name, false, false, amqp.Publishing{}))
		published++
		all, err = s.operator.Backlogs(testwait.Context(t), time.Hour, append(names, name)...)
		require.NoError(t, err)
		b := all[name]
		return b.Published > 0 && b.Growth > 0 && b.Lengths[len(b.Lengths)-1] > b.Lengths[0]
	})
	require.Len(t, all, 1)
	b := all[name]
	assert.InDelta(t, b.Growth, b.In, 0)
	assert.Zero(t, b.Out)
	assert.LessOrEqual(t, max(b.Published, b.Lengths[len(b.Lengths)-1]), published)
	assert.Equal(t, time.Minute, b.Step)
	assert.WithinDuration(t, time.Now(), b.From.Add(time.Duration(len(b.Lengths)-1)*b.Step), 2*time.Minute)

	_, err = s.operator.Backlogs(testwait.Context(t), 2*time.Hour, name)
	require.ErrorIs(t, err, ladder.ErrInvalidConfig)
	assert.ErrorContains(t, err, "age 2h0m0s: must be from 5m to 1h")
}
