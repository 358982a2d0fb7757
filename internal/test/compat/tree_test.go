package compat

import (
	"cmp"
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
	// workspace is the path of a go.work file to use instead of the one in dir, or empty.
	workspace string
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
	text, err := os.ReadFile("released")
	require.NoError(t, err)
	var all []tree
	for _, line := range lines(string(text)) {
		line, _, _ = strings.Cut(line, "#")
		if commit := strings.TrimSpace(line); commit != "" {
			all = append(all, treeOf(t, commit))
		}
	}
	require.NotEmpty(t, all, "internal/test/compat/released names no commit")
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

// sample returns the releases for a loop: all, or with -short the oldest and the two newest.
func sample(all []tree) []tree {
	if !testing.Short() || len(all) <= 3 {
		return all
	}
	return slices.Concat(all[:1], all[len(all)-2:])
}

func lastRelease(t *testing.T) tree {
	t.Helper()
	all := releases(t)
	return all[len(all)-1]
}

// mainBefore returns the tree of main that the present work began with, if the clone knows it.
// Programs can be written against any commit of main, not only against releases.
func mainBefore(t *testing.T) []tree {
	t.Helper()
	base, err := execute(t.Context(), "", nil, "git", "merge-base", "HEAD", "origin/main")
	if err != nil {
		t.Log("comparing with releases only:", err)
		return nil
	}
	base = strings.TrimSpace(base)
	if _, err := execute(t.Context(), "", nil, "git", "diff", "--quiet", base); err == nil {
		return nil // nothing has changed
	}
	before := treeOf(t, base)
	if slices.ContainsFunc(releases(t), func(tr tree) bool { return tr.dir == before.dir }) {
		return nil
	}
	before.name = "main" // its binaries replace those of the last such tree
	return []tree{before}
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

// read returns the file with an absolute path, or its replacement.
func (tr tree) read(path string) ([]byte, error) { return os.ReadFile(cmp.Or(tr.overlay[path], path)) }

// files returns the relative paths for which match returns true. It skips hidden directories.
func (tr tree) files(t *testing.T, match func(file string) bool) (files []string) {
	t.Helper()
	require.NoError(t, fs.WalkDir(os.DirFS(tr.dir), ".", func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && file != "." && strings.HasPrefix(entry.Name(), "."):
			return fs.SkipDir
		case !entry.IsDir() && match(file):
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
