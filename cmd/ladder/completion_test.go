package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestCompletionForANamedShell(t *testing.T) {
	t.Parallel()
	for shell, want := range map[string]string{"bash": "complete -C ", "zsh": "compdef _ladder ladder", "fish": "complete -f -c ladder"} {
		r := command(t, "completion", shell)
		assert.Equal(t, exitOK, r.code, r.err)
		assert.Contains(t, r.out, want)
		assert.NotContains(t, r.out, "%!")
	}
	assert.Equal(t, ran{exitUsage, "", "ladder: the shell must be bash, zsh or fish\nTry `ladder completion --help`.\n"}, command(t, "completion", "csh"))
}
