package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOnlyTheBrokersOfTestsSkipSyncs(t *testing.T) {
	t.Parallel()
	for durable, check := range map[bool]assert.ComparisonAssertionFunc{false: assert.Contains, true: assert.NotContains} {
		p, shared := profileOf(durable), &localSite{dir: t.TempDir()}
		_, err := shared.node(p, 1, 1, []int{1, 2, 3, 4})
		require.NoError(t, err)
		written, err := os.ReadFile(filepath.Join(shared.dir, "ladder1", "advanced.config"))
		require.NoError(t, err)
		check(t, string(written), "wal_sync_method")
		check(t, p.settings()["advanced.config"], "wal_sync_method")
		assert.Equal(t, durable, dataParent(t.Context(), p.durable) == "/var/tmp")
	}
}

func TestOnlyTheBrokersOfTestsChangeTheirScheduling(t *testing.T) {
	t.Parallel()
	assert.Contains(t, profileOf(false).envConfig(""), "chrt")
	assert.Empty(t, profileOf(true).envConfig(""))
}
