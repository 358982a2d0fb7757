package ladderui

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/ops"
)

func TestSilentQueuesAreNeitherEmptyNorRead(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	var h handler
	h.Operator, err = ops.New(ops.Config{Ladder: l, Connection: &ladder.Connection{URLs: []string{"amqp://127.0.0.1:1"}}})
	require.NoError(t, err)
	report := &ops.Report{
		Parking: ops.Parking{Queue: l.ParkingQueue()}, FailedQueues: []ops.FailedQueue{{Queue: "mailer.failed"}},
		Uncounted: []string{l.Level(0), l.ParkingQueue(), "mailer.failed"},
	}
	assert.Nil(t, overview.CountFailed(report))
	assert.Nil(t, overview.CountParked(report))
	assert.True(t, newWaitingSummary(report).IsLowerBound)
	assert.Contains(t, newWaitingSummary(report).StuckWarning, "could not be counted: 3. If the broker is only slow or far away, raise --timeout")
	all := h.groupQueues(&request{Request: httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil)}, h.queues(report, true), nil)
	require.Len(t, all, 2)
	for _, s := range all {
		assert.ErrorContains(t, s.Queue.Err, "may hold messages")
	}
}
