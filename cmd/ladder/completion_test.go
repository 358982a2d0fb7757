package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestCompletion completes command lines with bash.
func TestCompletion(t *testing.T) {
	t.Parallel()
	bash, err := exec.LookPath("bash")
	if err != nil {
		t.Skip("there is no bash")
	}
	script := command(t, "completion", "bash").out
	for line, want := range map[string]string{
		"ladder veri": "verify", "ladder parking re": "replay", "ladder verify --des": "--destinations", "ladder inspect --output j": "json", "ladder --levels 6 mig": "migrate",
	} {
		// Call the program as bash does when Tab is pressed.
		complete := exec.CommandContext(t.Context(), bash, "-c", `eval "$1"; line=$2; eval "set -- $(complete -p ladder)"; COMP_LINE=$line COMP_POINT=${#line} "${@: -2:1}" ladder "${line##* }" ladder`, "bash", script, line)
		complete.Env = append(os.Environ(), "AS_COMMAND=yes")
		out, err := complete.Output()
		require.NoError(t, err)
		assert.Equal(t, want+"\n", string(out), line)
	}
}

func TestFishCompletesFilesOnlyIfNothingElseMatches(t *testing.T) {
	t.Parallel()
	fish, err := exec.LookPath("fish")
	if err != nil {
		t.Skip("there is no fish")
	}
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "verified.pem"), nil, 0o600))
	script := command(t, "completion", "fish").out
	for line, want := range map[string]string{
		"ladder veri":             "verify",
		"ladder status --ca ":     "verified.pem",
		"ladder status --ca veri": "verified.pem",
	} {
		complete := exec.CommandContext(t.Context(), fish, "--no-config", "-c", script+"complete --do-complete $argv[1]", line)
		complete.Dir = dir
		complete.Env = append(os.Environ(), "AS_COMMAND=yes")
		out, err := complete.Output()
		require.NoError(t, err)
		assert.Equal(t, want+"\n", string(out), line)
	}
}

func TestCompletionForTheLoginShell(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("the login shell does not come from getent")
	}
	for _, shell := range []string{"bash", "zsh", "fish", "dash"} {
		dir := t.TempDir()
		require.NoError(t, os.WriteFile(filepath.Join(dir, "getent"), []byte("#!/bin/sh\necho anna:x:1:1::/:/bin/"+shell), 0o700))
		t.Setenv("PATH", dir)
		assert.Equal(t, command(t, "completion", shell), command(t, "completion"), shell)
	}
}

func TestCompletionForANamedShell(t *testing.T) {
	t.Parallel()
	for shell, want := range map[string]string{"bash": "complete -o default -C ", "zsh": "compdef _ladder ladder", "fish": "complete -f -c ladder"} {
		r := command(t, "completion", shell)
		assert.Equal(t, exitOK, r.code, r.err)
		assert.Contains(t, r.out, want)
		assert.NotContains(t, r.out, "%!")
	}
	assert.Equal(t, ran{exitUsage, "", "ladder: the shell must be bash, zsh or fish\nTry `ladder completion --help`.\n"}, command(t, "completion", "csh"))
}
