package compat

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A tree is one version of the repository's files.
type tree struct {
	name string // unique among trees
	dir  string
	// overlay maps absolute paths in dir to the files that take their place, as for go build.
	overlay map[string]string
	// unoptimized saves the compiler a third of its time, in a tree that shares few compiled packages
	// with other builds.
	unoptimized bool
}

func workingTree(t *testing.T) tree {
	t.Helper()
	dir, err := filepath.Abs("../../..")
	require.NoError(t, err)
	return tree{name: "the working tree", dir: dir}
}

// releases returns the released trees, oldest first.
func releases(t *testing.T) []tree {
	t.Helper()
	var all []tree
	for _, commit := range entries(t, "released") {
		all = append(all, treeOf(t, commit))
	}
	require.NotEmpty(t, all, "internal/test/compat/released names no commit")
	return all
}

// entries returns the lines of a file, without indentation, comments and empty lines.
func entries(t *testing.T, file string) (all []string) {
	t.Helper()
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	for line := range strings.Lines(string(text)) {
		if line = strings.TrimSpace(line); line != "" && line[0] != '#' {
			all = append(all, line)
		}
	}
	return all
}

// releasesSince returns the release first and all later ones.
func releasesSince(t *testing.T, first string) []tree {
	t.Helper()
	all := releases(t)
	i := slices.IndexFunc(all, func(tr tree) bool { return tr.name == first })
	require.NotEqual(t, -1, i, "%s is not a release", first)
	return all[i:]
}

func lastRelease(t *testing.T) tree {
	t.Helper()
	all := releases(t)
	return all[len(all)-1]
}

// treeOf returns the tree of a commit or tag. Its directory is the same in each run, because Go's
// build cache depends on the path.
func treeOf(t *testing.T, commit string) tree {
	t.Helper()
	return once(t, "extracting "+commit, func() tree {
		hash, err := execute(t.Context(), "", nil, "git", "rev-parse", "--verify", commit+"^{commit}")
		require.NoError(t, err, "%s is not in this clone. A shallow clone needs `git fetch --unshallow --tags`.", commit)
		dir := filepath.Join(cacheDir(t), strings.TrimSpace(hash))
		if _, err := os.Stat(dir); err != nil {
			extract(t, commit, dir)
		}
		return tree{name: commit, dir: dir, unoptimized: true}
	})
}

// extract creates dir with all files of a commit in one step.
func extract(t *testing.T, commit, dir string) {
	t.Helper()
	archive := filepath.Join(t.TempDir(), "tree.tar")
	_, err := execute(t.Context(), workingTree(t).dir, nil, "git", "archive", "--output", archive, commit)
	require.NoError(t, err)
	partial, err := os.MkdirTemp(filepath.Dir(dir), "partial") //nolint:usetesting // Rename needs one file system
	require.NoError(t, err)
	defer func() { require.NoError(t, os.RemoveAll(partial)) }()
	_, err = execute(t.Context(), partial, nil, "tar", "-xf", archive)
	require.NoError(t, err)
	if err := os.Rename(partial, dir); err != nil {
		require.DirExists(t, dir, err) // another run can be faster
	}
}

func (tr tree) path(file string) string { return filepath.Join(tr.dir, file) }

func (tr tree) read(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(tr.path(file))
	require.NoError(t, err)
	return string(text)
}

// goFiles returns the relative paths of the Go files. It skips hidden directories.
func (tr tree) goFiles(t *testing.T) (files []string) {
	t.Helper()
	require.NoError(t, fs.WalkDir(os.DirFS(tr.dir), ".", func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && file != "." && strings.HasPrefix(entry.Name(), "."):
			return fs.SkipDir
		case !entry.IsDir() && filepath.Ext(file) == ".go":
			files = append(files, file)
		}
		return nil
	}))
	return files
}

// with returns a tree in which file has the content of source.
func (tr tree) with(file, source string) tree {
	overlay := map[string]string{}
	maps.Copy(overlay, tr.overlay)
	overlay[tr.path(file)] = source
	tr.overlay = overlay
	return tr
}

// withTestdata returns a tree whose directory dir also has the Go files of testdata/name.
func (tr tree) withTestdata(t *testing.T, dir, name string) tree {
	t.Helper()
	sources, err := filepath.Glob(workingTree(t).path("internal/test/compat/testdata/" + name + "/*.go"))
	require.NoError(t, err)
	for _, source := range sources {
		tr = tr.with(filepath.Join(dir, filepath.Base(source)), source)
	}
	return tr
}
