package ladder

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestDefaultPrefetch(t *testing.T) {
	t.Parallel()
	l, err := New(Config{})
	require.NoError(t, err)
	key := func(*Delivery) string { return "" }
	for want, config := range map[int]ConsumerConfig{
		20:    {},
		100:   {Key: key},
		30:    {Key: key, Concurrency: 3},
		50:    {Key: key, HandlerTimeout: 2 * time.Minute},
		8:     {Key: key, Concurrency: 4, HandlerTimeout: time.Hour},
		12:    {Key: key, Prefetch: 12},
		65535: {Key: key, Concurrency: 10_000},
	} {
		config.Queue = "work"
		got, err := config.withDefaults(l)
		require.NoError(t, err)
		assert.Equal(t, want, got.Prefetch)
	}
}
