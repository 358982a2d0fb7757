package main

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRunRefusesASyncDelay(t *testing.T) {
	try := func(delay string) error { return run(t.Context(), []string{"-only", "encode", "-sync-delay", delay}) }
	t.Setenv("PATH", t.TempDir())
	t.Setenv("LADDER_AMQP_URL", "")
	require.ErrorContains(t, try("-4ms"), "use 0 to 50ms")
	require.ErrorContains(t, try("4s"), "use 0 to 50ms")
	require.ErrorContains(t, try("4ms"), "needs the C compiler cc")
	t.Setenv("LADDER_AMQP_URL", "not a URL")
	require.ErrorContains(t, try("4ms"), "LADDER_AMQP_URL")
}

func TestResultsOfEachDiskStandBesideTheOthers(t *testing.T) {
	t.Parallel()
	directory := t.TempDir()
	measure := func(delay time.Duration, value string, names ...string) string {
		sections := make(map[string]*section)
		for _, name := range names {
			sections[name] = &section{
				tables:  []table{{columns: []string{"", "n"}, rows: [][]string{{"a", value}}}},
				figures: []figure{{name: value, bars: []bar{{name: "a", value: 1}}}},
			}
		}
		sections, names = forDisk(delay, sections, names)
		require.NoError(t, write(directory, "4.4", sections, names))
		values, err := os.ReadFile(filepath.Join(directory, "results.csv"))
		require.NoError(t, err)
		return string(values)
	}
	const (
		head = "scenario,table,row,column,value\n"
		slow = "conditions with sync delay 4ms,,a,n,3\none with sync delay 4ms,,a,n,3\n"
	)
	quick := measure(0, "1", fullConditions, "one")
	assert.Equal(t, quick+"two with sync delay 4ms,,a,n,2\n", measure(4*time.Millisecond, "2", "two"))
	assert.Equal(t, quick+slow, measure(4*time.Millisecond, "3", fullConditions, "one"))
	assert.Equal(t, head+slow+"conditions,,a,n,4\n", measure(0, "4", fullConditions))
	assert.FileExists(t, filepath.Join(directory, "1.png"))
	assert.NoFileExists(t, filepath.Join(directory, "3.png"))
}
