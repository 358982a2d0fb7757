package compat

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

var results sync.Map

// once calls compute for the first test that asks for a key. Other tests share the result.
func once[T any](t *testing.T, key string, compute func() T) T {
	t.Helper()
	type result struct {
		sync.Once
		value *T
	}
	stored, _ := results.LoadOrStore(key, &result{})
	r := stored.(*result)
	r.Do(func() { r.value = new(compute()) })
	require.NotNil(t, r.value, "%s failed in another test", key)
	return *r.value
}

// cacheDir returns the directory for the files that later runs use again.
func cacheDir(t *testing.T) string {
	t.Helper()
	cache, err := os.UserCacheDir()
	require.NoError(t, err)
	dir := filepath.Join(cache, "ladder-compat")
	require.NoError(t, os.MkdirAll(dir, 0o755))
	return dir
}

// lastingDir is like t.TempDir, but the directory stays until all tests have ended. It is in
// cacheDir, because a hard link needs one file system.
func lastingDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp(cacheDir(t), "run") //nolint:usetesting // it outlives the test
	require.NoError(t, err)
	brokertest.AfterTests(t, func() error { return os.RemoveAll(dir) })
	return dir
}

// execute runs a program and returns its standard output. An error includes its standard error. The
// program gets the variables in env, and inherits none that begin with LADDER_.
func execute(ctx context.Context, dir string, env []string, program string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, program, args...)
	var stderr bytes.Buffer
	cmd.Dir, cmd.Stderr = dir, &stderr
	for _, variable := range cmd.Environ() {
		if !strings.HasPrefix(variable, "LADDER_") {
			cmd.Env = append(cmd.Env, variable)
		}
	}
	cmd.Env = append(cmd.Env, env...)
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s %s: %w\n%s", filepath.Base(program), strings.Join(args, " "), err, &stderr)
	}
	return string(out), err
}

// lines returns the lines of a text, except empty ones.
func lines(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return r == '\n' })
}
