package reader

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestPublisherExplainsGrowthOnlyWhileItRuns(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		level := watchedLevel{countedAt: time.Now(), publishRate: 1000}
		gain := func(messages int) int {
			time.Sleep(time.Second)
			return level.record(level.length + messages)
		}
		assert.Zero(t, gain(900), "the publisher")
		assert.Equal(t, 500, gain(1500), "a burst beside it")
		assert.Zero(t, gain(0), "the publisher has ended")
		assert.Equal(t, 500, gain(500), "a burst after it")
	})
}
