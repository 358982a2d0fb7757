package sim_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder"
)

// Under a slow rate, a subscription takes one message and delays its ack. Here, that message
// arrives just after the consumer has noticed a pause, and is still being deferred when the pause
// ends. Seeds practically never have this timing.
func TestConsumerGoesOnAfterADeferralThatOutlastsAPause(t *testing.T) {
	t.Parallel()
	const pauseNoticed = 15 * time.Second
	s, h := &scenario{
		version: newVersion, confirmDelay: promptly, ladderType: ladder.Quorum, queueType: ladder.Quorum,
		singleActive: true, replicas: 1, concurrency: 1, rateInterval: 5 * time.Second, batchSize: 1, keys: []string{""},
		messages: []plannedMessage{{name: "m000"}, {name: "m001", delay: pauseNoticed}},
		events: []event{
			{kind: throttling, length: longestEvent},
			{kind: nacks, gap: pauseNoticed - 4*time.Second, length: 20 * time.Second},
			{kind: pause, length: 7 * time.Second},
		},
	}, new(history)
	synctest.Test(t, func(t *testing.T) { simulate(t, s, h) })
	assert.Empty(t, h.failureText(), "%v", h)
}
