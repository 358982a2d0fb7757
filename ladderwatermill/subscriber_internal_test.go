package ladderwatermill

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

func TestKeyLeavesPrefetchToTheConsumer(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	key := func(*ladder.Delivery) string { return "" }
	for want, config := range map[int]ladder.ConsumerConfig{0: {Key: key}, 1: {}, 5: {Key: key, Prefetch: 5}} {
		config.Connection = &ladder.Connection{URLs: []string{"amqp://localhost"}}
		s, err := NewSubscriber(l, "", config)
		require.NoError(t, err)
		assert.Equal(t, want, s.config.Prefetch)
	}
}
