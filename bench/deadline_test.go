package main

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

// No machine publishes a hundred messages in a millisecond, so the first attempt must be too slow.
func TestAllDueAtOnASlowMachine(t *testing.T) {
	t.Parallel()
	l := &lab{quick: true, url: brokertest.VHost(t), start: time.Now()}
	config := ladder.Config{Name: "deadline", Unit: 10 * time.Millisecond, Levels: 12, MaxHoldingDelay: levelsOnly}
	declared, err := ladderSystem(slackNone, config)
	require.NoError(t, err)
	require.NoError(t, with(l.url, declared.declare))
	of, err := ladder.New(config)
	require.NoError(t, err)
	arriving, err := openSink(l.url)
	require.NoError(t, err)
	defer func() { assert.NoError(t, arriving.close()) }()

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	const messages = 100
	needed, last, late, err := allDueAt(ctx, l, of, arriving, messages, time.Millisecond, 0)
	require.NoError(t, err)
	assert.Greater(t, needed, time.Millisecond)
	assert.Len(t, late, messages)
	assert.Positive(t, last)
	for _, d := range late {
		assert.GreaterOrEqual(t, d, time.Duration(0), brokertest.LostOrEarly)
	}
}
