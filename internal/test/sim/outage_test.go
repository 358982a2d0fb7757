package sim_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder"
)

// This file tests outages and waits that are longer than those of the seeded scenarios.

func TestReplicasOfAQuietQueueFailNoMessageInAnOutage(t *testing.T) {
	t.Parallel()
	withWorkSite(t, ladder.Config{}, func(s workSite) {
		const outage = 20 * time.Minute
		began := time.Now()
		var handledAttempt atomic.Int64
		for range 3 {
			s.run(func(_ context.Context, d *ladder.Delivery) error {
				if time.Since(began) < outage {
					return ladder.Unavailable(errHandler)
				}
				handledAttempt.Store(int64(d.Attempt))
				return nil
			})
		}
		s.send(1)
		time.Sleep(outage + 2*time.Minute)
		assert.EqualValues(s.t, 2, handledAttempt.Load())
	})
}
