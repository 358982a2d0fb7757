package poison

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestPatientQueueKeepsItsOrder(t *testing.T) {
	t.Parallel()
	q := Queue{Limit: DefaultLimit, Ordered: true, Patient: true, Prefetch: 20}
	j := Judge{Process: new(Process)}
	decide := func(count int64) string { return describe(j.Decide(q, Message{Count: count}, now)) }
	assert.Equal(t, "runs", decide(12))
	assert.Equal(t, "waits as a suspect", decide(13))
	assert.Equal(t, "runs", decide(14), "a neighbour")
	assert.Equal(t, "is copied", decide(15))
}

func TestKillerInAPatientQueueStaysWithinEachLimit(t *testing.T) {
	t.Parallel()
	for limit := int64(1); limit <= 100; limit++ {
		q := Queue{Limit: limit, Ordered: true, Patient: true, Prefetch: 1}
		crashes, highest, v := crashUntilGivenUp(q)
		assert.Equal(t, Fail, v.Action, "limit %d", limit)
		assert.Equal(t, crashes, v.Total, "limit %d", limit)
		assert.LessOrEqual(t, crashes, int64(15), "limit %d", limit)
		assert.LessOrEqual(t, highest, min(limit, 13), "limit %d", limit)

		q.DeadLetters = true
		crashes, highest, v = crashUntilGivenUp(q)
		assert.Equal(t, DeadLetter, v.Action, "limit %d", limit)
		assert.Equal(t, limit+1, crashes, "as with the broker alone")
		assert.LessOrEqual(t, highest, limit)
	}
}
