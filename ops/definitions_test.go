package ops_test

import (
	"flag"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

var update = flag.Bool("update", false, "write the golden files that testdata lacks")

func TestGoldenDefinitions(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 2})
	require.NoError(t, err)
	got, err := ops.Definitions(l, ops.DefinitionsConfig{Consumers: []ops.ConsumerObjects{{Queue: "mailer", Destinations: []string{"email.delivery"}}}})
	require.NoError(t, err)
	path := filepath.Join("testdata", "definitions-2x1s.golden.json")
	if _, err := os.Stat(path); *update && os.IsNotExist(err) {
		require.NoError(t, os.MkdirAll("testdata", 0o755))
		require.NoError(t, os.WriteFile(path, got, 0o600))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	assert.Equal(t, string(want), string(got), "%s is released and never changes", path)
}

func TestDefinitionsOfABadDestination(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 2})
	require.NoError(t, err)
	_, err = ops.Definitions(l, ops.DefinitionsConfig{Consumers: []ops.ConsumerObjects{{Queue: "mailer", Destinations: []string{"a.#"}}}})
	require.ErrorIs(t, err, ladder.ErrInvalidDestination)
	require.ErrorContains(t, err, "mailer")
}

func TestCompleteDropsTheParametersOfDeletions(t *testing.T) {
	t.Parallel()
	const (
		deletion = `{"component": "exchange-delete-in-progress", "name": "l.3x1s.paused.q", "value": true}`
		other    = `{"component": "shovel", "name": "exchange-delete-in-progress", "value": {}}`
	)
	for parameters, want := range map[string]string{deletion: "", deletion + "," + other + "," + deletion + "," + other: other + "," + other} {
		completed, err := ops.CompleteDefinitions([]byte(`{"parameters": [` + parameters + `], "exchanges": []}`))
		require.NoError(t, err)
		assert.JSONEq(t, `{"parameters": [`+want+`], "exchanges": []}`, string(completed.Definitions))
	}
}
