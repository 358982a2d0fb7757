package main

import (
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// startScript runs a shell script as a server, and waits until it has printed something.
func startScript(t *testing.T, script string) *process {
	t.Helper()
	p := &process{
		program: func() *exec.Cmd { return exec.CommandContext(t.Context(), "sh", "-c", script) },
		logFile: filepath.Join(t.TempDir(), "log"),
		fatal:   syscall.SIGKILL,
	}
	require.NoError(t, p.start(t.Context()))
	require.True(t, testwait.Poll(testwait.Limit, func() bool {
		log, _ := p.log(t.Context())
		return len(log) > 0
	}))
	return p
}

// In a container without an init process, nobody reaps a server's orphans. Here, the test has that
// role: its child joins the server's process group, and stays a zombie until the test ends.
func TestKillDoesNotWaitForZombies(t *testing.T) {
	t.Parallel()
	p := startScript(t, "echo ready; exec sleep 600")
	orphan := exec.CommandContext(t.Context(), "sleep", "600")
	orphan.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: p.leader.Process.Pid}
	require.NoError(t, orphan.Start())

	require.NoError(t, p.kill(testwait.Context(t)))
	require.ErrorContains(t, orphan.Wait(), "killed")
}

func TestStopWaitsForChildrenThatOutliveTheLeader(t *testing.T) {
	t.Parallel()
	p := startScript(t, "(trap '' TERM; echo ready; sleep 0.3; echo saved) & wait")

	require.NoError(t, p.stop(testwait.Context(t)))
	log, err := p.log(t.Context())
	require.NoError(t, err)
	require.Equal(t, "ready\nsaved\n", string(log))
}
