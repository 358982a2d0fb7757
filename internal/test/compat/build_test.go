package compat

import (
	"encoding/json"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

const module = "github.com/rabbitladder/ladder"

// compiling lets one go command run at a time. Several at once would each compile the packages that
// the build cache still lacks.
var compiling sync.Mutex

// goFlags returns the flags that make the go command see this tree. All subcommands get the same
// flags, so that they share compiled packages. No flag may affect the standard library or the
// dependencies, which other builds have already compiled.
func (tr tree) goFlags(t *testing.T) []string {
	t.Helper()
	text, err := json.Marshal(map[string]any{"Replace": tr.overlay})
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "overlay.json")
	require.NoError(t, os.WriteFile(file, text, 0o600))
	unoptimized := module + "/compat/..."
	if tr.unoptimized {
		unoptimized = module + "/..."
	}
	// With -e, the compiler reports all errors and not only ten.
	return []string{"-buildvcs=false", "-overlay=" + file, "-ldflags=-s -w", "-gcflags=" + unoptimized + "=-N -l -e -dwarf=false"}
}

// goEnv returns the variables for the go command. GOGC saves the compiler and the linker time.
func (tr tree) goEnv() []string {
	return []string{"GOWORK=" + tr.path("go.work"), "GOGC=400"}
}

// runGo runs a subcommand of go in the tree, and returns its output.
func (tr tree) runGo(t *testing.T, verb string, args ...string) (string, error) {
	t.Helper()
	compiling.Lock()
	defer compiling.Unlock()
	return execute(t.Context(), tr.dir, tr.goEnv(), "go", slices.Concat([]string{verb}, tr.goFlags(t), args)...)
}

// command builds the tree's ladder command and returns its path.
func (tr tree) command(t *testing.T) string {
	t.Helper()
	return tr.withTestdata(t, "cmd/ladder", "grammar").build(t, "cmd/ladder")
}

// program builds testdata/name against the tree and returns its path. A subdirectory, such as
// stored/later, adds its files to those of the directories above it.
func (tr tree) program(t *testing.T, name string) string {
	t.Helper()
	for dir := name; dir != "."; dir = path.Dir(dir) {
		tr = tr.withTestdata(t, "compat/"+name, dir)
	}
	return tr.build(t, "compat/"+name)
}

// build returns the path of the program in dir. It starts from the binary of the last run, which
// go build replaces only if it is out of date. Each run has its own hard link to the binary, so
// runs can overlap.
func (tr tree) build(t *testing.T, dir string) string {
	t.Helper()
	return once(t, "building "+dir+" of "+tr.name, func() string {
		binary := filepath.Join(lastingDir(t), path.Base(dir))
		kept := filepath.Join(cacheDir(t), url.QueryEscape(dir+" of "+tr.name))
		_ = os.Link(kept, binary) // a failure only costs time
		_, err := tr.runGo(t, "build", "-o", binary, "./"+dir)
		require.NoError(t, err, tr.name)
		if os.Link(binary, binary+".kept") == nil {
			require.NoError(t, os.Rename(binary+".kept", kept))
		}
		return binary
	})
}
