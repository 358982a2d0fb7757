package backpressure

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestAMatchingCountProvesNoSize(t *testing.T) {
	t.Parallel()
	own := amount{9, 90}
	for _, consumers := range []int{0, 1} {
		for _, reported := range []*amount{{9, 9000}, {}, nil} {
			q := &queue{limiter: &Limiter{}, limits: limits{amount: amount{unlimited, 10_000}}, consumers: consumers}
			q.estimateUsed() // it is empty
			q.sinceEmpty, q.recent = own, []sentBatch{{own, time.Now()}}
			q.ready, q.reported = 9, reported
			q.estimateUsed()
			trusted := q.bytesKnown && q.used.bytes < 9000
			assert.Equal(t, consumers == 0 && (reported == nil || reported.bytes == 0), trusted, "%d consumers, %v", consumers, reported)
		}
	}
}
