package ladderui_test

import (
	"sync/atomic"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/ops"
)

func TestAPanicWhileGroupingGivesTheMessagesBack(t *testing.T) {
	t.Parallel()
	const messages = 50
	s := newSite(t, nil)
	s.fail("smtp: connection refused", "first")
	s.store(queue, messages-1, func(int, *amqp.Publishing) {})
	areAllReady := func(r *ops.Report) bool { return r.FailedQueues[0].Ready == messages }
	s.until(areAllReady)
	var scans atomic.Int64
	panicWhileHoldingMessages := func() {
		if scans.Add(1) == 1 {
			panic("a bug")
		}
	}
	s.serve(inside.Of(s.operator).ForSearch(s.operator, panicWhileHoldingMessages), nil)

	assert.Contains(t, s.get("failed"), "grouping the messages panicked")
	s.until(areAllReady)
	s.await("failed", "smtp: connection refused")
}
