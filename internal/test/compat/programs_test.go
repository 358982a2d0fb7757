package compat

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A check returns an error that names everything of a release that the next tree breaks.
type check func(t *testing.T, released, next tree) error

// programChecks watch the promise to programs.
var programChecks = map[string]check{
	"API":          checkAPI,
	"defaults":     keeps(defaults),
	"examples":     checkExamples,
	"command line": checkGrammar,
	"answers":      keeps(answers),
	"JSON":         keeps(jsonKeys),
	"metrics":      keeps(metrics),
	"queries":      keeps(queries),
	"golden files": keeps(goldenFiles),
	"journal":      checkJournalFormat,
}

func TestPrograms(t *testing.T) {
	t.Parallel()
	for _, released := range append(sample(releases(t)), mainBefore(t)...) {
		for name, check := range programChecks {
			t.Run(name+" of "+released.name, func(t *testing.T) {
				t.Parallel()
				require.NoError(t, check(t, released, workingTree(t)))
			})
		}
	}
}

// facts is a set of statements about a tree.
type facts map[string]bool

func (f facts) addf(format string, args ...any) { f[fmt.Sprintf(format, args...)] = true }

func (f facts) sorted() []string { return slices.Sorted(maps.Keys(f)) }

// keptIn returns an error that names each fact that next lacks.
func (f facts) keptIn(next facts) (err error) {
	for _, fact := range f.sorted() {
		if !next[fact] {
			err = errors.Join(err, fmt.Errorf("changed or removed: %s", fact))
		}
	}
	return err
}

// keeps returns a check that each fact about a release still holds. New facts are fine.
func keeps(about func(*testing.T, tree) facts) check {
	return func(t *testing.T, released, next tree) error {
		t.Helper()
		was := about(t, released)
		require.NotEmpty(t, was, "the check sees nothing in %s", released.name)
		return was.keptIn(about(t, next))
	}
}

// testPrograms matches the testdata directories that hold programs instead of stored data: the
// programs of this package, and the drivers for docs/languages.md, which some releases have in
// examples.
var testPrograms = regexp.MustCompile(`/compat/testdata/|^(examples|internal/test/docs)/languages/testdata/`)

// goldenFiles returns the hashes of all files in testdata directories, except testPrograms.
func goldenFiles(t *testing.T, tr tree) facts {
	t.Helper()
	found := facts{}
	for _, file := range tr.files(t, func(file string) bool {
		return strings.Contains("/"+file, "/testdata/") && !testPrograms.MatchString(file)
	}) {
		text, err := tr.read(tr.path(file))
		require.NoError(t, err)
		found.addf("%s with SHA-256 %x", file, sha256.Sum256(text))
	}
	return found
}
