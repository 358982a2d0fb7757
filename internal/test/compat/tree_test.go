package compat

import (
	"cmp"
	"encoding/json"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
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
	return []tree{treeOf(t, base)}
}

// treeOf returns the tree of a commit or tag. Its directory is the same in each run, because Go's
// build cache depends on the path.
func treeOf(t *testing.T, commit string) tree {
	t.Helper()
	hash, err := execute(t.Context(), "", nil, "git", "rev-parse", "--verify", commit+"^{commit}")
	require.NoError(t, err, "%s is not in this clone. A shallow clone needs `git fetch --unshallow --tags`.", commit)
	cache, err := os.UserCacheDir()
	require.NoError(t, err)
	dir := filepath.Join(cache, "ladder-compat", strings.TrimSpace(hash))
	if _, err := os.Stat(dir); err != nil {
		extract(t, commit, dir)
	}
	return tree{name: commit, dir: dir}
}

// extract creates dir with all files of a commit in one step.
func extract(t *testing.T, commit, dir string) {
	t.Helper()
	archive := filepath.Join(t.TempDir(), "tree.tar")
	_, err := execute(t.Context(), workingTree(t).dir, nil, "git", "archive", "--output", archive, commit)
	require.NoError(t, err)
	require.NoError(t, os.MkdirAll(filepath.Dir(dir), 0o755))
	partial, err := os.MkdirTemp(filepath.Dir(dir), "partial") //nolint:usetesting // Rename needs one file system
	require.NoError(t, err)
	defer func() { require.NoError(t, os.RemoveAll(partial)) }()
	_, err = execute(t.Context(), partial, nil, "tar", "-xf", archive)
	require.NoError(t, err)
	if err := os.Rename(partial, dir); err != nil {
		require.DirExists(t, dir, err) // another test can be faster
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

// goFlags returns the flags that make the go command see this tree.
func (tr tree) goFlags(t *testing.T) []string {
	t.Helper()
	text, err := json.Marshal(map[string]any{"Replace": tr.overlay})
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "overlay.json")
	require.NoError(t, os.WriteFile(file, text, 0o600))
	return []string{"-buildvcs=false", "-overlay=" + file}
}

func (tr tree) goEnv() []string { return []string{"GOWORK=" + tr.path("go.work")} }

// runGo runs a subcommand of go in the tree.
func (tr tree) runGo(t *testing.T, verb string, args ...string) error {
	t.Helper()
	_, err := execute(t.Context(), tr.dir, tr.goEnv(), "go", append(append([]string{verb}, tr.goFlags(t)...), args...)...)
	return err
}

// command builds the tree's ladder command and returns its path.
func (tr tree) command(t *testing.T) string {
	t.Helper()
	return tr.withTestdata(t, "cmd/ladder", "grammar").build(t, "cmd/ladder")
}

// program builds testdata/name against the tree and returns its path.
func (tr tree) program(t *testing.T, name string) string {
	t.Helper()
	return tr.withTestdata(t, "compat/"+name, name).build(t, "compat/"+name)
}

func (tr tree) build(t *testing.T, dir string) string {
	t.Helper()
	return once(t, "building "+dir+" of "+tr.name, func() string {
		binary := filepath.Join(lastingDir(t), filepath.Base(dir))
		require.NoError(t, tr.runGo(t, "build", "-ldflags=-s", "-o", binary, "./"+dir), tr.name)
		return binary
	})
}
