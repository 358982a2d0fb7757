package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// TestOtherLadders compares the copies with the formats that these projects document.
func TestOtherLadders(t *testing.T) {
	t.Parallel()
	nsb := nserviceBus(time.Second, ladder.Quorum)
	exchange, key, err := nsb.route(41500 * time.Millisecond)
	require.NoError(t, err)
	assert.Equal(t, "nsb.v2.delay-level-05", exchange)
	assert.Equal(t, strings.Repeat("0.", 22)+"1.0.1.0.1.0."+destination, key)
	assert.Len(t, nsb.topology.Queues, 29)
	assert.Len(t, nsb.topology.Exchanges, 29)
	assert.Equal(t, map[string]any{
		"x-queue-type": "quorum", "x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish",
		"x-message-ttl": int64(134_217_728_000), "x-dead-letter-exchange": "nsb.v2.delay-level-26",
	}, nsb.topology.Queues[27].Arguments)
	assert.Contains(t, nsb.topology.Bindings, ladder.Binding{
		Source: "nsb.v2.delay-level-26", Destination: "nsb.v2.delay-level-26", Target: ladder.ToQueue, Key: "*.1.#",
	})
	assert.Contains(t, nsb.topology.Bindings, ladder.Binding{
		Source: "nsb.v2.delay-level-00", Destination: "nsb.v2.delay-delivery", Target: ladder.ToExchange, Key: strings.Repeat("*.", 27) + "0.#",
	})

	exchange, key, err = kombu(time.Second, ladder.Classic).route(time.Second)
	require.NoError(t, err)
	assert.Equal(t, "celery_delayed_27", exchange)
	assert.Equal(t, strings.Repeat("0.", 27)+"1."+destination, key)
}

// TestEncoded checks the delays and hops of capacity's messages, with both formats of keys.
func TestEncoded(t *testing.T) {
	t.Parallel()
	systems, err := capacitySystems(ladder.Quorum)
	require.NoError(t, err)
	for _, s := range systems {
		delay, hops, err := encoded(s)
		require.NoError(t, err)
		if strings.Contains(s.name, "slack") {
			assert.Greater(t, delay, 2048*time.Millisecond, s.name)
			assert.Less(t, hops, 5.0, s.name)
			continue
		}
		assert.Equal(t, 2048*time.Millisecond, delay, s.name)
		assert.InDelta(t, 6, hops, 0.01, s.name)
	}
}

func TestLadderSystem(t *testing.T) {
	t.Parallel()
	s, err := ladderSystem(slackNone, ladder.Config{Name: "x", Unit: time.Millisecond})
	require.NoError(t, err)
	exchange, key, err := s.route(5 * time.Millisecond)
	require.NoError(t, err)
	assert.Equal(t, "x.25x1ms.level-02", exchange)
	assert.Equal(t, strings.Repeat("0.", 22)+"1.0.1."+destination, key)
}

func TestServicesSystem(t *testing.T) {
	t.Parallel()
	for services, want := range map[int][]string{
		0: {sinkName},
		1: {"x.1x1s.level-switching." + destination},
		2: {"x.1x1s.level-switching." + destination, "x.1x1s.level-switching." + destination + "-1"},
	} {
		s, err := servicesSystem(slackNone, ladder.Config{Name: "x", Levels: 1}, services)
		require.NoError(t, err)
		var bound []string
		for _, b := range s.topology.Bindings {
			if strings.HasPrefix(b.Key, "*."+destination) {
				bound = append(bound, b.Destination)
			}
		}
		assert.Equal(t, want, bound)
	}
}
