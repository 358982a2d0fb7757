package main

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// Brokers of one process start side by side, and listen seconds after they got their ports.
func TestFreePortsAreGivenOnce(t *testing.T) {
	t.Parallel()
	seen := map[int]bool{}
	for range 100 {
		ports, err := freePorts(t.Context(), 20)
		require.NoError(t, err)
		for _, port := range ports {
			require.False(t, seen[port], port)
			seen[port] = true
		}
	}
}
