package main

import (
	"slices"
	"testing"

	"github.com/alecthomas/kong"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestCommandsThatChangeSomethingAcceptYes(t *testing.T) {
	t.Parallel()
	changeNone := []string{
		"status", "inspect", "find", "list", "show", "count", "holds", "history", "actions", "schedules", "ui", "verify", "canary", "explain",
		"definitions", "permissions", "alerts", "dashboard", "completion", "version", "help",
	}
	parser, err := kong.New(new(commandLine))
	require.NoError(t, err)
	commands := parser.Model.Leaves(false)
	require.NotEmpty(t, commands)
	for _, command := range commands {
		accepts := slices.ContainsFunc(command.Flags, func(flag *kong.Flag) bool { return flag.Name == "yes" })
		assert.True(t, accepts || slices.Contains(changeNone, command.Name), "%s refuses --yes", command.Path())
	}
}
