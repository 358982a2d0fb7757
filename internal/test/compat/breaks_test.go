package compat

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/testserver"
)

// TestOnlyListedBreaks compares the working tree with the last release. It needs no server.
func TestOnlyListedBreaks(t *testing.T) {
	t.Parallel()
	testserver.Slow(t)
	released, next := lastRelease(t), workingTree(t)
	found := setOf(slices.Concat(
		brokenNames(t, released, next),
		brokenExamples(t, released, next),
		brokenJSON(t, released, next),
		flags(t, released).without(flags(t, next)),
		metrics(t, released).without(metrics(t, next)),
	))
	listed := setOf(entries(t, "breaks"))
	if unlisted := found.without(listed); len(unlisted) > 0 {
		t.Errorf("Repair these breaks of %s, or add their lines to internal/test/compat/breaks:\n%s", released.name, strings.Join(unlisted, "\n"))
	}
	if stale := listed.without(found); len(stale) > 0 {
		t.Errorf("Remove these lines from internal/test/compat/breaks, because they match no break:\n%s", strings.Join(stale, "\n"))
	}
}

// A set has lines of text.
type set map[string]bool

func setOf(lines []string) set {
	s := set{}
	for _, line := range lines {
		s[line] = true
	}
	return s
}

func (s set) addf(format string, args ...any) { s[fmt.Sprintf(format, args...)] = true }

func (s set) sorted() []string { return slices.Sorted(maps.Keys(s)) }

// without returns the lines that other lacks, sorted.
func (s set) without(other set) []string {
	return slices.DeleteFunc(s.sorted(), func(line string) bool { return other[line] })
}

// flags returns the commands with their flags, arguments and variables: see testdata/grammar.
func flags(t *testing.T, tr tree) set {
	t.Helper()
	out, err := execute(t.Context(), "", nil, tr.command(t), "compat-grammar")
	require.NoError(t, err)
	require.NotEmpty(t, out, tr.name)
	return setOf(lines(out))
}
