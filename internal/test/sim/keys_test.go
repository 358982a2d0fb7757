package sim_test

import (
	"fmt"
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
	const pauseNoticed = 16 * time.Second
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

// Each customer has one message, and the dependency that they share is down.
func TestSharedOutageFailsNoMessage(t *testing.T) {
	t.Parallel()
	for _, replicas := range []int{1, 3, 10} {
		s := &scenario{
			version: newVersion, confirmDelay: promptly, ladderType: ladder.Quorum, queueType: ladder.Quorum,
			replicas: replicas, concurrency: 10, batchSize: 1, events: []event{{kind: outage, length: 13 * time.Minute}},
		}
		for i := range replicas {
			s.events = append(s.events, event{kind: consumerRestart, gap: time.Minute, replica: i})
		}
		for i := range messageCount {
			name := fmt.Sprintf("m%03d", i)
			s.keys, s.messages = append(s.keys, name), append(s.messages, plannedMessage{name: name, key: name, delay: time.Second})
		}
		synctest.Test(t, func(t *testing.T) {
			h, handled := new(history), 0
			for _, m := range simulate(t, s, h).messages {
				handled += m.handled
			}
			assert.Equal(t, messageCount, handled, "%d replicas", replicas)
			assert.Empty(t, h.failureText())
		})
	}
}
