package testserver_test

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/testserver"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// sampleVariable tells TestSkips that it runs as a sample in a child process, and as which one.
const sampleVariable = "TESTSERVER_SAMPLE"

func TestSkips(t *testing.T) {
	t.Parallel()
	if kind := os.Getenv(sampleVariable); kind != "" {
		sample(t, kind)
		return
	}
	for name, c := range map[string]struct {
		kind, variable, arguments, want string
		fails                           bool
	}{
		"slow":            {kind: "slow", want: "skipped 1 of its tests as slow"},
		"quick":           {kind: "quick", want: "the sample ran"},
		"all":             {kind: "slow", variable: "LADDER_TESTS=all", want: "the sample ran"},
		"named":           {kind: "slow", arguments: "-test.run=TestSkips", want: "the sample ran"},
		"mistyped":        {kind: "slow", variable: "LADDER_TESTS=al", want: `LADDER_TESTS is "al"`, fails: true},
		"no server in CI": {kind: "unavailable", variable: "CI=true", want: "install it", fails: true},
		// Like the go command, the shell hides the output.
		"no server": {kind: "unavailable", arguments: ">/dev/null 2>&1", want: "testserver: SKIPPED 1 of its tests: install it\n"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if name == "no server" && runtime.GOOS != "linux" {
				t.Skip("the warning goes to the terminal")
			}
			line := c.variable + ` "$0" -test.skip='TestServers|TestUnknown' ` + c.arguments + "; exit $?"
			child := exec.CommandContext(testwait.Context(t), "bash", "-c", line, os.Args[0])
			child.Env = append(os.Environ(), "CI=", "LADDER_TESTS=", sampleVariable+"="+c.kind)
			output, err := child.CombinedOutput()
			require.Equal(t, c.fails, err != nil, "%v: %s", err, output)
			assert.Contains(t, string(output), c.want)
		})
	}
}

func sample(t *testing.T, kind string) {
	t.Helper()
	switch kind {
	case "quick":
		testserver.Quick(t)
	case "unavailable":
		testserver.GiveUp(t, fmt.Errorf("install it\n%w", testserver.ErrUnavailable))
	}
	t.Run("subtest", func(t *testing.T) {
		t.Parallel()
		testserver.Slow(t)
		fmt.Println("the sample ran")
	})
}
