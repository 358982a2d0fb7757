package ops_test

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/ops"
)

var update = flag.Bool("update", false, "write the golden files that testdata lacks")

func TestGoldenDefinitions(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 2})
	require.NoError(t, err)
	got, err := ops.Definitions(l, ops.DefinitionsConfig{Consumers: []ops.ConsumerObjects{{Queue: "mailer", Destinations: []string{"email.delivery"}}}})
	require.NoError(t, err)
	path := filepath.Join("testdata", "definitions-2x1s-splitter.golden.json")
	if _, err := os.Stat(path); *update && os.IsNotExist(err) {
		require.NoError(t, os.MkdirAll("testdata", 0o755))
		require.NoError(t, os.WriteFile(path, got, 0o600))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	assert.Equal(t, string(want), string(got), "%s is released and never changes", path)

	// Brokers have imported this file too, so its objects must keep their arguments.
	text, err := os.ReadFile(filepath.Join("testdata", "definitions-2x1s.golden.json"))
	require.NoError(t, err)
	direct := parseDefinitions(t, text)
	split := parseDefinitions(t, got)
	assert.Subset(t, split.Exchanges, direct.Exchanges)
	assert.Subset(t, split.Queues, direct.Queues)
	assert.Subset(t, split.Bindings, direct.Bindings[:len(direct.Bindings)-1], "all but the destination's")
}

type definitions struct{ Exchanges, Queues, Bindings []map[string]any }

func parseDefinitions(t *testing.T, text []byte) (d definitions) {
	t.Helper()
	require.NoError(t, json.Unmarshal(text, &d))
	return d
}

func TestDefinitionsGiveTemporaryQueuesAnEntryQueueOnRequest(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 1})
	require.NoError(t, err)
	pod := ops.ConsumerObjects{Queue: "pod", Destinations: []string{"news"}, Arguments: map[string]any{"x-expires": int64(600_000)}}
	for _, entries := range []bool{false, true} {
		text, err := ops.Definitions(l, ops.DefinitionsConfig{Consumers: []ops.ConsumerObjects{pod}, Entries: entries})
		require.NoError(t, err)
		assert.Equal(t, entries, strings.Contains(string(text), l.EntryQueue("pod")))
		assert.NotContains(t, string(text), entry.Of(l.String(), "pod").Splitter())
	}
}

// export returns an export with the ladder l.1x1s, these queues, and bindings of the form
// "SOURCE KIND DESTINATION [KEY]". A name that begins with a dot gets the ladder's name in front.
func export(t *testing.T, queues []string, bindings ...string) []byte {
	t.Helper()
	full := func(name string) string {
		if strings.HasPrefix(name, ".") {
			return "l.1x1s" + name
		}
		return name
	}
	file := map[string][]map[string]string{"exchanges": {{"name": full(".delivery")}}}
	for _, queue := range queues {
		file["queues"] = append(file["queues"], map[string]string{"name": full(queue)})
	}
	for _, b := range bindings {
		parts := strings.Fields(b)
		file["bindings"] = append(file["bindings"], map[string]string{
			"source":           full(parts[0]),
			"destination_type": parts[1],
			"destination":      full(parts[2]),
			"routing_key":      strings.Join(parts[3:], " "),
		})
	}
	text, err := json.Marshal(file)
	require.NoError(t, err)
	return text
}

func TestCompleteRestoresTheRouteToAQueue(t *testing.T) {
	t.Parallel()
	const (
		splitter = "l.1x1s.level-switching.q direct true map[alternate-exchange:l.1x1s.buffer.q]"
		input    = "l.1x1s.buffer.q fanout false map[alternate-exchange:l.1x1s.unroutable]"
		output   = "l.1x1s.level-entry.q fanout false map[alternate-exchange:l.1x1s.unroutable]"
		mark     = "l.1x1s.level-switching.q fanout false map[]"
		bypass   = "l.1x1s.bypass.q fanout false map[alternate-exchange:l.1x1s.level-switching.q]"
	)
	route := []string{".delivery exchange .level-switching.q", ".level-switching.q queue q", ".level-entry.q queue q", ".buffer.q queue .level-entry.q"}
	switching := []string{".delivery exchange .bypass.q", ".level-switching.q queue .level-entry.q", ".level-switching.q exchange .level-switching.q"}
	guarded := append([]string{".level-switching.q exchange .level-switching.q ladder-guard-ABC"}, route...)
	for name, c := range map[string]struct {
		queues, bindings, added []string
		kept                    int
	}{
		"whole":                       {[]string{"q", ".level-entry.q"}, route, []string{splitter, input, output}, 4},
		"without the entry queue":     {[]string{"q"}, route[:3], []string{splitter, input, output}, 3},
		"without the queue":           {[]string{".level-entry.q"}, route, []string{input}, 1},
		"a guard":                     {[]string{"q", ".level-entry.q"}, guarded, []string{splitter, input, output}, 4},
		"a guard without the queue":   {[]string{".level-entry.q"}, guarded, []string{input}, 1},
		"a user's key like a guard's": {[]string{"q"}, []string{"amq.direct queue q ladder-guard-duty"}, nil, 1},
		"a bypass":                    {[]string{"q", ".level-entry.q"}, switching, []string{mark, bypass}, 3},
		"a bypass to no queue":        {[]string{".level-entry.q"}, switching, []string{mark, bypass}, 3},
		"a canary": {[]string{".canary-a"}, []string{
			".delivery exchange .canary-a.level-switching", ".canary-a.level-switching queue .canary-a", ".delivery queue .canary-a",
		}, nil, 1},
	} {
		completed, err := ops.CompleteDefinitions(export(t, c.queues, c.bindings...))
		require.NoError(t, err)
		assert.Empty(t, completed.Missing, name)
		d := parseDefinitions(t, completed.Definitions)
		var added []string
		for _, e := range d.Exchanges[1:] {
			added = append(added, fmt.Sprintf("%v %v %v %v", e["name"], e["type"], e["auto_delete"], e["arguments"]))
		}
		assert.ElementsMatch(t, c.added, added, name)
		assert.Len(t, d.Bindings, c.kept, name)
	}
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
