package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestMeterCountsOnlyTheWindow(t *testing.T) {
	t.Parallel()
	m := newMeter(load{longest: 1, onTheirWay: 2, warmUp: time.Hour, window: 2 * time.Second})
	body := stamped(m.start, 0).Body
	arriveAfter := func(d time.Duration) bool { return m.arrive(body, m.start.Add(d)) }
	for _, ms := range []time.Duration{1, 1000, 1500, 2000, 2500} { // the second ends the warm-up
		require.True(t, arriveAfter(ms*time.Millisecond))
	}
	require.False(t, arriveAfter(3*time.Second))
	require.False(t, arriveAfter(time.Minute))
	assert.InDelta(t, 2, m.rate(), 0.001)
	require.NoError(t, m.checkNoneEarly())

	arriveAfter(-time.Second)
	require.ErrorContains(t, m.checkNoneEarly(), "1 of 8")
}
