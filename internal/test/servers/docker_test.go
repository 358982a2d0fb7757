package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDockerHostFollowsTheContext(t *testing.T) {
	for name, c := range map[string]struct{ given, docker, want string }{
		"context":        {docker: "echo unix:///colima/docker.sock", want: "unix:///colima/docker.sock"},
		"variable":       {given: "unix:///given.sock", docker: "echo unix:///colima/docker.sock", want: "unix:///given.sock"},
		"broken context": {docker: "echo context not found; exit 1"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, os.WriteFile(filepath.Join(dir, "docker"), []byte("#!/bin/sh\n"+c.docker), 0o700))
			t.Setenv("PATH", dir)
			t.Setenv("DOCKER_HOST", c.given)
			require.NoError(t, followDockerContext(t.Context()))
			require.Equal(t, c.want, os.Getenv("DOCKER_HOST"))
		})
	}
}
