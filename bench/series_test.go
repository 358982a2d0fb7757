package main

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestResultsOfEachSeriesStandBesideTheOthers(t *testing.T) {
	t.Parallel()
	directory := t.TempDir()
	measure := func(version string, delay time.Duration, names ...string) string {
		sections := make(map[string]*section)
		for _, name := range names {
			sections[name] = &section{
				tables:  []table{{columns: []string{"", "n"}, rows: [][]string{{"a", version}}}},
				figures: []figure{{name: name, bars: []bar{{name: "a", value: 1}}}},
			}
		}
		series := seriesOf(version)
		sections, names = forSeries(series, sections, names)
		sections, names = forDisk(delay, sections, names)
		require.NoError(t, write(directory, series, sections, names))
		values, err := os.ReadFile(filepath.Join(directory, "results.csv"))
		require.NoError(t, err)
		return string(values)
	}
	const (
		older = "scenario,table,row,column,value\n" +
			"conditions on RabbitMQ 4.3,,a,n,4.3.6\none on RabbitMQ 4.3,,a,n,4.3.6\n"
		slow  = "one on RabbitMQ 4.4 with sync delay 4ms,,a,n,4.4.1\n"
		newer = "conditions on RabbitMQ 4.4,,a,n,4.4.1\none on RabbitMQ 4.4,,a,n,4.4.1\n"
	)
	assert.Equal(t, older, measure("4.3.6", 0, fullConditions, "one"))
	assert.Equal(t, older+slow, measure("4.4.1", 4*time.Millisecond, "one"))
	assert.Equal(t, older+slow+newer, measure("4.4.1", 0, fullConditions, "one"))
	assert.Equal(t, older+slow+"conditions on RabbitMQ 4.4,,a,n,4.4.2\n", measure("4.4.2", 0, fullConditions))
	for _, name := range []string{"one-4.3.png", "one-4.4.png", "report-4.3.md", "report-4.4.md"} {
		assert.FileExists(t, filepath.Join(directory, name))
	}
}
