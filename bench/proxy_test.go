package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

func TestProxyCounts(t *testing.T) {
	t.Parallel()
	const delay = 5 * time.Millisecond
	p, err := newProxy(t.Context(), brokertest.VHost(t), delay)
	require.NoError(t, err)
	defer p.close()

	began := time.Now()
	conn, ch, err := dial(p.url)
	require.NoError(t, err)
	assert.Equal(t, traffic{connections: 1, calls: 4, channels: 1, trips: 4}, p.traffic())
	assert.GreaterOrEqual(t, time.Since(began), 4*2*delay)

	for range 10 {
		require.NoError(t, ch.ExchangeDeclare("counted", "fanout", true, false, false, true, nil))
	}
	require.Error(t, ch.ExchangeDeclarePassive("missing", "fanout", true, false, false, false, nil))
	assert.Equal(t, traffic{connections: 1, calls: 15, channels: 1, refusals: 1, trips: 5}, p.traffic(), "calls that do not wait share a round trip")
	require.NoError(t, conn.Close())
}
