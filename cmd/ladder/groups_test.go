package main

import (
	"fmt"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

func TestSlowQueuesDoNotHideTheReasonsOfAShortOne(t *testing.T) {
	t.Parallel()
	s := newFindFixture(t)
	s.fail("mailer.failed", "no such mailbox", 3, amqp.Publishing{})
	// A read waits five seconds for another consumer, so these queues outlast the timeout.
	var queues []ops.FailedQueue
	for i := range concurrentGroupings {
		name := fmt.Sprintf("long-%d.failed", i)
		_, err := s.ch.QueueDeclare(name, true, false, false, false, nil)
		require.NoError(t, err)
		_, err = s.ch.Consume(name, "", false, false, false, false, nil)
		require.NoError(t, err)
		queues = append(queues, ops.FailedQueue{Queue: name, Ready: 2000})
	}
	queues = append(queues, ops.FailedQueue{Queue: "mailer.failed", Ready: 3})
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	o, err := ops.New(ops.Config{Ladder: l, Connection: &ladder.Connection{URLs: []string{s.address}}, AllowUnseenPolicies: true})
	require.NoError(t, err)
	defer o.Close()

	var groups *messageGroups
	require.True(t, testwait.Poll(limit, func() bool { // on a busy machine, the short queue can be slow too
		groups = readGroups(t.Context(), o, new(ops.Report), queues, 3*time.Second)
		return groups.byQueue["mailer.failed"] != nil
	}))
	assert.Equal(t, "no such mailbox", groups.byQueue["mailer.failed"][0].Label)
}

func TestTheFullestQueuesAreChosenAndTheShortestIsReadFirst(t *testing.T) {
	t.Parallel()
	var queues []ops.FailedQueue
	for ready := int64(10); ready > 0; ready-- {
		queues = append(queues, ops.FailedQueue{Ready: ready})
	}
	var lengths []int64
	for _, q := range queuesToGroup(new(ops.Report), queues) {
		lengths = append(lengths, q.Ready)
	}
	assert.Equal(t, []int64{3, 4, 5, 6, 7, 8, 9, 10}, lengths)
}
