package management_test

import (
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/management"
)

// beyondFloats is an integer that Erlang can hold, but a float64 cannot.
var beyondFloats = "1" + strings.Repeat("0", 400)

// answering returns a client of an API that gives one answer to all requests.
func answering(t *testing.T, answer string) *management.Client {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = fmt.Fprint(w, answer)
	}))
	t.Cleanup(server.Close)
	return newClient(t, server.URL)
}

func TestAnyNumberCanBeAPriority(t *testing.T) {
	t.Parallel()
	c := answering(t, `[
		{"name": "negative", "priority": -0.5},
		{"name": "whole", "priority": 1.0},
		{"name": "lower", "priority": 1.2},
		{"name": "higher", "priority": 1.7},
		{"name": "lowest", "priority": -1.0e30},
		{"name": "highest", "priority": `+beyondFloats+`}]`)
	want := []management.Policy{
		{Name: "highest", Priority: math.MaxInt - 1},
		{Name: "higher", Priority: 1},
		{Name: "lower", Priority: 1},
		{Name: "whole", Priority: 1},
		{Name: "negative", Priority: -1},
		{Name: "lowest", Priority: math.MinInt},
	}
	policies, err := c.Policies(t.Context(), "/")
	require.NoError(t, err)
	assert.Equal(t, want, policies)
	policies, err = c.OperatorPolicies(t.Context(), "/")
	require.NoError(t, err)
	assert.Equal(t, want, policies)
}

func TestHugeNumbersOfAQueue(t *testing.T) {
	t.Parallel()
	c := answering(t, `{
		"name": "99999999999999999999",
		"arguments": {"x-max-length": `+beyondFloats+`, "own": [1.5, {"low": -`+beyondFloats+`}]},
		"next_delayed_at": 9223372036854775808,
		"last_delayed_at": 100000001799081920000,
		"reductions": 9007199254740993}`)
	q, err := c.Queue(t.Context(), "/", "q")
	require.NoError(t, err)
	assert.Equal(t, management.Queue{
		Name: "99999999999999999999",
		Arguments: management.Definition{
			"x-max-length": float64(math.MaxInt64),
			"own":          []any{1.5, map[string]any{"low": float64(math.MinInt64)}},
		},
		NextDelayed: new(int64(math.MaxInt64)),
		LastDelayed: new(int64(math.MaxInt64)),
		Reductions:  9007199254740993,
	}, q)
}

func TestAnAnswerOfAnotherShapeIsNotRabbitMQs(t *testing.T) {
	t.Parallel()
	for _, answer := range []string{`[]`, `{"messages": 99999999999999999999, "name": 5}`, `{"name": "q"} and more`} {
		_, err := answering(t, answer).Queue(t.Context(), "/", "q")
		require.ErrorIs(t, err, management.ErrUnreachable, answer)
	}
}

func TestAWrongAnswerNeedsLittleMemory(t *testing.T) { //nolint:paralleltest // it counts the allocations of all goroutines
	for name, answer := range map[string]string{
		"numbers for objects": "[" + strings.Repeat("1,", 500_000) + "1]",
		"a huge number too":   "[" + strings.Repeat("1,", 500_000) + beyondFloats + "]",
		"objects for a name":  `[{"name": [` + strings.Repeat(`{"a":1},`, 200_000) + `1]}]`,
		"too many objects":    "[" + strings.Repeat("{},", 1_000_000) + "{}]",
	} {
		c := answering(t, answer)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := c.Totals(t.Context(), "/")
		runtime.ReadMemStats(&after)
		require.ErrorIs(t, err, management.ErrUnreachable, name)
		assert.Less(t, len(err.Error()), 1000, name)
		assert.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(12*len(answer)), name)
	}
}

func TestALongReasonIsShortened(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusBadRequest)
		_, _ = fmt.Fprintf(w, `{"error": [1], "reason": %q}`, strings.Repeat("é", 100_000))
	}))
	t.Cleanup(server.Close)
	_, err := newClient(t, server.URL).Queue(t.Context(), "/", "q")
	var failed *management.StatusError
	require.ErrorAs(t, err, &failed)
	assert.Equal(t, strings.Repeat("é", 500)+"…", failed.Reason)
}
