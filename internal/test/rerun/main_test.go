package main

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/testserver"
)

// toy is a package with two gaps: the body of a test, and what follows the last test. Each start
// adds a byte to the file "runs".
const toy = `package toy
	import ("os"; "sync"; "syscall"; "testing"; "time"; "github.com/rabbitladder/ladder/internal/test/testserver")
	var first bool
	var server = testserver.Needed
	func flake(t *testing.T) { if first { t.Error("bad luck") } }
	func hang() { time.Sleep(time.Hour) }
	func kill() { syscall.Kill(os.Getpid(), syscall.SIGKILL); hang() }
	func fatal() { new(sync.Mutex).Unlock() }
	func TestToy(t *testing.T) { %s }
	func TestLater(t *testing.T) { if !first { t.Error("repeated without a reason") } }
	func TestMain(m *testing.M) {
		runs, _ := os.ReadFile("runs")
		os.WriteFile("runs", append(runs, 'x'), 0o600)
		first = len(runs) == 0
		m.Run()
		if first { %s }
	}`

// enterToy makes a new toy package the working directory.
func enterToy(t *testing.T, test, after string) {
	t.Helper()
	root, err := filepath.Abs("../../..")
	require.NoError(t, err)
	t.Chdir(t.TempDir())
	t.Setenv("GOWORK", "")
	t.Setenv("LADDER_TESTS", "all")
	require.NoError(t, os.WriteFile("go.mod", []byte("module github.com/rabbitladder/ladder/toy\ngo 1.27.0\n"), 0o600))
	require.NoError(t, os.WriteFile("toy_test.go", fmt.Appendf(nil, toy, test, after), 0o600))
	require.NoError(t, os.WriteFile("runs", nil, 0o600))
	require.NoError(t, exec.CommandContext(t.Context(), "go", "work", "init", ".", root).Run())
}

func TestFaultLongRerunHidesNoFault(t *testing.T) {
	testserver.Slow(t)
	const flaky = "server(t); flake(t); " // by itself, this is repeated and then passes
	const crashed, late, serverless, twice = "has crashed", "after its last test", "needs no server", "second attempt"
	for name, c := range map[string]struct {
		test, after, flags string
		runs               int
		err, shows         string
	}{
		"pass":                {runs: 1, shows: "2 passed"},
		"flaky":               {test: flaky, runs: 2, shows: "bad luck"},
		"flaky subtest":       {test: `server(t); t.Run("a (b)/c+", flake)`, flags: "-run=^Test", runs: 2},
		"hidden subtest":      {test: `server(t); if t.Run("a", flake) { t.Run("b", (*testing.T).Fail) }`, runs: 2, err: twice},
		"two flaky subtests":  {test: `server(t); t.Run("a", flake); t.Run("b", flake)`, runs: 2},
		"broken":              {test: `server(t); t.Fail()`, runs: 2, err: twice},
		"skipped rerun":       {test: flaky + `if !first { t.Skip() }`, runs: 2, err: twice},
		"crashed rerun":       {test: flaky + `if !first { fatal() }`, runs: 2, err: crashed},
		"many failures":       {test: `server(t); for range 11 { t.Run("", flake) }`, runs: 1, err: "too many"},
		"no server":           {test: `flake(t)`, runs: 1, err: serverless},
		"a sibling's server":  {test: `t.Run("a", func(t *testing.T) { server(t) }); t.Run("ab", flake)`, runs: 1, err: serverless},
		"fatal error":         {test: flaky + `if first { fatal() }`, runs: 1, err: crashed, shows: "unlock of unlocked mutex"},
		"panic":               {test: flaky + `if first { panic("oh") }`, runs: 1, err: crashed, shows: "panic: oh"},
		"timeout":             {test: flaky + `if first { hang() }`, flags: "-timeout=1s", runs: 1, err: crashed},
		"exit":                {test: flaky + `if first { os.Exit(1) }`, runs: 1, err: crashed},
		"exit with 0":         {test: `syscall.Exit(0)`, runs: 1, err: crashed},
		"kill":                {test: flaky + `if first { kill() }`, runs: 1, err: crashed},
		"crash after tests":   {test: flaky, after: `fatal()`, runs: 1, err: late},
		"kill after tests":    {test: flaky, after: `kill()`, runs: 1, err: late},
		"failure after tests": {test: `server(t)`, after: `os.Exit(1)`, runs: 1, err: late},
		"race":                {test: flaky + `println("WARNING: DATA RACE")`, runs: 1, err: "data race"},
		"loss":                {test: flaky + `t.Log("LOST OR EARLY: one")`, runs: 1, err: "lost or early"},
		"build error":         {test: `missing()`, err: "does not build", shows: "undefined: missing"},
	} {
		t.Run(name, func(t *testing.T) {
			enterToy(t, c.test, c.after)
			var out strings.Builder
			r := runner{flags: strings.Fields("-count=1 -vet=off " + c.flags), out: &out, events: io.Discard}
			if err := r.run(t.Context(), []string{"."}); c.err == "" {
				require.NoError(t, err, out.String())
			} else {
				require.ErrorContains(t, err, c.err, out.String())
			}
			assert.Contains(t, out.String(), c.shows)
			runs, err := os.ReadFile("runs")
			require.NoError(t, err)
			assert.Len(t, runs, c.runs, out.String())
		})
	}
}
