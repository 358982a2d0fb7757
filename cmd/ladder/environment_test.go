package main

import (
	"os"
	"os/exec"
	"testing"

	"github.com/alecthomas/kong"
	"github.com/stretchr/testify/require"
)

// The test runs itself again, in a process that has inherited each variable of the command.
func TestTestsIgnoreTheUsersSettings(t *testing.T) {
	t.Parallel()
	var settings []string
	model := kong.Must(&commandLine{}, kong.Bind(configCache{})).Model
	require.NoError(t, kong.Visit(model, func(node kong.Visitable, next kong.Next) error {
		if flag, ok := node.(*kong.Flag); ok && len(flag.Envs) > 0 {
			settings = append(settings, flag.Envs[0]+"=exported")
		}
		return next(nil)
	}))
	require.Contains(t, settings, "LADDER_DATABASE=exported")

	if os.Getenv("WITH_SETTINGS") != "" {
		for _, variable := range os.Environ() {
			require.NotContains(t, settings, variable)
		}
		return
	}
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append([]string{"WITH_SETTINGS=yes"}, settings...)
	out, err := child.CombinedOutput()
	require.NoError(t, err, "%s", out)
}
