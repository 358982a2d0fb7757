// Package dist tests the archives of scripts/dist, as somebody without Go uses them. `make test-dist`
// runs it.
package dist

import (
	"archive/zip"
	"bytes"
	"debug/elf"
	"debug/pe"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testserver"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

const (
	script       = "../../../scripts/dist"
	version      = "v0.999.0"
	linuxArchive = "ladder_linux_" + runtime.GOARCH + ".tar.gz"
)

var built struct {
	sync.Once
	dir string
}

// archives returns a directory with the archives for this machine and for Windows.
func archives(t *testing.T) string {
	t.Helper()
	testserver.Slow(t)
	if runtime.GOOS != "linux" {
		t.Skip("the tests run the command for Linux")
	}
	built.Do(func() {
		dir, err := os.MkdirTemp("", "ladder-dist") //nolint:usetesting // it outlives the test
		require.NoError(t, err)
		brokertest.AfterTests(t, func() error { return os.RemoveAll(dir) })
		require.NoError(t, os.WriteFile(filepath.Join(dir, "ladder_earlier_run.zip"), nil, 0o600))
		run(t, "env", "VERSION="+version, script, dir, "linux/"+runtime.GOARCH, "windows/amd64")
		built.dir = dir
	})
	require.NotEmpty(t, built.dir, "the build has failed in another test")
	return built.dir
}

// run returns the standard output of a command that must succeed.
func run(t *testing.T, command ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), command[0], command[1:]...).Output()
	var stderr []byte
	if failed, ok := errors.AsType[*exec.ExitError](err); ok {
		stderr = failed.Stderr
	}
	require.NoError(t, err, "%q\n%s%s", command, out, stderr)
	return string(bytes.TrimSpace(out))
}

// fail returns all output of a command that must fail.
func fail(t *testing.T, command ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), command[0], command[1:]...).CombinedOutput()
	require.Error(t, err, "%q\n%s", command, out)
	return strings.Join(strings.Fields(string(out)), " ")
}

// settings returns the command's variables for a small ladder in a new virtual host.
func settings(t *testing.T) []string {
	t.Helper()
	return []string{
		"LADDER_URL=" + brokertest.VHost(t),
		"LADDER_MANAGEMENT_URL=" + brokertest.For(t).Broker.ManagementURL(),
		"LADDER_LEVELS=5", "LADDER_UNIT=100ms",
	}
}

// declareAndTest takes the first steps with a command line that starts ladder.
func declareAndTest(t *testing.T, ladder []string) {
	t.Helper()
	assert.Equal(t, "ladder "+version, run(t, append(ladder, "version")...))
	assert.Contains(t, run(t, append(ladder, "declare")...), "ladder.5x100ms is declared")
	assert.Contains(t, run(t, append(ladder, "canary", "--tolerance", "1m")...), "0 lost, 0 early, 0 late, 0 doubled")
}

func TestLinuxArchive(t *testing.T) {
	t.Parallel()
	unpacked := t.TempDir()
	listed := run(t, "tar", "-xvzf", filepath.Join(archives(t), linuxArchive), "-C", unpacked)
	assert.ElementsMatch(t, []string{"ladder", "Dockerfile", "LICENSE", "THIRD_PARTY_LICENSES"}, strings.Fields(listed))
	licenses, err := os.ReadFile(filepath.Join(unpacked, "THIRD_PARTY_LICENSES"))
	require.NoError(t, err)
	assert.Regexp(t, `^==== Go\n\nCopyright .* The Go Authors`, string(licenses))
	assert.Contains(t, string(licenses), "==== github.com/rabbitmq/amqp091-go\n")

	program, err := elf.Open(filepath.Join(unpacked, "ladder"))
	require.NoError(t, err)
	assert.Nil(t, program.Section(".interp"), "the command is linked statically")
	require.NoError(t, program.Close())

	// With no other variable, neither Go nor the checkout can be found.
	ladder := append([]string{"env", "--ignore-environment", "--chdir", unpacked, "PATH=" + unpacked}, settings(t)...)
	declareAndTest(t, append(ladder, "ladder"))
}

func TestWindowsArchive(t *testing.T) {
	t.Parallel()
	archive, err := zip.OpenReader(filepath.Join(archives(t), "ladder_windows_amd64.zip"))
	require.NoError(t, err)
	defer archive.Close() //nolint:errcheck // it is only read
	names, err := fs.Glob(archive, "*")
	require.NoError(t, err)
	assert.ElementsMatch(t, []string{"ladder.exe", "LICENSE", "THIRD_PARTY_LICENSES"}, names)
	program, err := fs.ReadFile(archive, "ladder.exe")
	require.NoError(t, err)
	headers, err := pe.NewFile(bytes.NewReader(program))
	require.NoError(t, err)
	assert.EqualValues(t, pe.IMAGE_FILE_MACHINE_AMD64, headers.Machine)
}

func TestChecksums(t *testing.T) {
	t.Parallel()
	dir := archives(t)
	assert.Equal(t, linuxArchive+": OK\nladder_windows_amd64.zip: OK", run(t, "env", "--chdir", dir, "LC_ALL=C", "sha256sum", "--check", "SHA256SUMS"))
	assert.NoFileExists(t, filepath.Join(dir, "ladder_earlier_run.zip"))
}

func TestBadArguments(t *testing.T) {
	t.Parallel()
	testserver.Slow(t)
	dir := t.TempDir()
	assert.Contains(t, fail(t, script, dir), "usage")
	assert.Contains(t, fail(t, script, dir, "linux/amd64", "mac/arm64"), "mac/arm64 is no platform")
	assert.Contains(t, fail(t, "env", "VERSION=v1 -X main.other=2", script, dir, "linux/amd64"), "VERSION is 'v1 -X main.other=2'")
}
