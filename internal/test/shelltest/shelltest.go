// Package shelltest lets a real shell read the commands that ladder prints.
package shelltest

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Names returns names that mean something to a shell, a parser of flags or the page.
func Names() []string {
	return []string{
		"orders", "a`b", "`echo x`", "a`ladder b", "it's", `a"b`, "$HOME $(echo x)", "a  b", "-x", "--help", `a\`, "*", "~", "#a",
		"a ladder: b", "a replay", "2027-01-02 15:04:05 UTC", "a\nb", "-%s\t'`\\\x1b1", "a\n\n", "\n", "grüße\u202e",
	}
}

// Words returns the words into which sh splits a command. It does not run the command.
func Words(t *testing.T, command string) []string {
	t.Helper()
	if _, err := exec.LookPath("sh"); err != nil {
		t.Skip("needs sh")
	}
	sh := exec.CommandContext(t.Context(), "sh")
	sh.Dir, sh.Stdin = t.TempDir(), strings.NewReader(`printf '%s\0' `+command)
	out, err := sh.CombinedOutput()
	require.NoError(t, err, "%s: %s", command, out)
	return strings.Split(strings.TrimSuffix(string(out), "\x00"), "\x00")
}
