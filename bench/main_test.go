package main

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

// A failed scenario does not lose the results of the others, in quick and full runs.
func TestRunAll(t *testing.T) {
	t.Parallel()
	fine := func(context.Context, *lab) (*section, error) {
		return &section{title: "fine", targets: []target{{what: "x"}}}, nil
	}
	broken := func(context.Context, *lab) (*section, error) { return nil, assert.AnError }
	for _, quick := range []bool{false, true} {
		l := &lab{quick: quick, start: time.Now()}
		sections, err := l.runAll(t.Context(), []scenario{{"a", fine, false}, {"b", broken, true}, {"c", fine, true}})
		require.ErrorIs(t, err, assert.AnError)
		require.ErrorContains(t, err, "scenario b")
		require.Len(t, sections, 3)
		assert.Contains(t, sections["b"].text, "Not measured")
		for _, name := range []string{"a", "c"} {
			assert.Equal(t, "fine", sections[name].title)
			assert.Equal(t, quick, len(sections[name].targets) == 0, "so little says nothing about targets")
		}
	}
}

func TestRunAllEndsWithItsContext(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	l := &lab{start: time.Now()}
	last := func(context.Context, *lab) (*section, error) { cancel(); return &section{}, nil }
	never := func(context.Context, *lab) (*section, error) { t.Error("it was run"); return &section{}, nil }
	sections, err := l.runAll(ctx, []scenario{{"last", last, false}, {"never", never, false}})
	require.ErrorIs(t, err, context.Canceled)
	assert.NotContains(t, sections, "never")
}

func TestReportsAreOfTheVersionsThatTargetsAreFor(t *testing.T) {
	t.Parallel()
	for version, want := range map[string]bool{"4.3.6": true, "4.10.0": true, "5.0.0": true, "4.2.9": false, "3.13.7": false, "3.10.8": false, "": false} {
		assert.Equal(t, want, isOfTargets(version), "%q", version)
	}
}
