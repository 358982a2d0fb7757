package compat

import (
	"os"
	"path"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// withFrozenInternals is the first release whose modules must compile with each later root module.
const withFrozenInternals = "9874131"

// Users can upgrade the root module alone, so the internal names that other modules use must stay.
func TestModulesCompileWithNewerRoot(t *testing.T) {
	t.Parallel()
	for _, released := range append(sample(releasesSince(t, withFrozenInternals)), mainBefore(t)...) {
		t.Run(released.name, func(t *testing.T) {
			t.Parallel()
			require.NoError(t, checkModules(t, released, workingTree(t)))
		})
	}
}

// checkModules compiles the published modules of a release with the root module of the next tree.
// To save time, it neither optimizes nor links them.
func checkModules(t *testing.T, released, next tree) error {
	t.Helper()
	var flags, patterns []string
	for _, dir := range released.publishedModules(t) {
		pattern := path.Join(module, dir, "...")
		flags, patterns = append(flags, withoutOptimization(pattern)), append(patterns, pattern)
	}
	_, err := next.withModulesOf(t, released).runGo(t, "list", slices.Concat([]string{"-export"}, flags, patterns)...)
	return err
}

// nestedModules returns the directories of all modules except the root module.
func (tr tree) nestedModules(t *testing.T) (dirs []string) {
	t.Helper()
	for _, file := range tr.files(t, func(file string) bool { return path.Base(file) == "go.mod" && file != "go.mod" }) {
		dirs = append(dirs, path.Dir(file))
	}
	return dirs
}

// publishedModules returns the directories of the nested modules that users install.
func (tr tree) publishedModules(t *testing.T) []string {
	t.Helper()
	dirs := slices.DeleteFunc(tr.nestedModules(t), func(dir string) bool { return notForImport.MatchString(dir + "/") })
	require.Subset(t, dirs, []string{"cmd/ladder", "ladderotel", "ladderui", "ladderwatermill", "timer"}, tr.name)
	return dirs
}

// withModulesOf returns a tree that keeps its root module and takes all other modules from a
// release. That includes the unpublished modules, so that Go selects the versions of dependencies
// that it has already compiled for the release.
func (tr tree) withModulesOf(t *testing.T, released tree) tree {
	t.Helper()
	tr.workspace = filepath.Join(t.TempDir(), "go.work")
	sums, err := os.ReadFile(released.path("go.work.sum"))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(tr.workspace+".sum", sums, 0o600))
	args := []string{"work", "init", tr.dir}
	for _, dir := range released.nestedModules(t) {
		args = append(args, released.path(dir))
	}
	_, err = execute(t.Context(), filepath.Dir(tr.workspace), tr.goEnv(), "go", args...)
	require.NoError(t, err)
	return tr
}
