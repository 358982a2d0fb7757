package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

func TestCommandGetsTheBrokerAndGivesItsStatus(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	file := filepath.Join(t.TempDir(), "env")
	script := `printf '%s %s %s' "$LADDER_AMQP_URL" "$LADDER_MANAGEMENT_URL" "$LADDER_BROKER_VERSION" >"$1"; exit 7`
	require.Equal(t, 7, runCommand([]string{"sh", "-c", script, "sh", file}, broker, nil, os.Stderr))
	got, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, broker.AMQPURL()+" "+broker.ManagementURL()+" "+broker.Version(), string(got))
}

func TestExitStatus(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	require.Equal(t, 0, runCommand([]string{"true"}, broker, nil, os.Stderr))
	require.Equal(t, 128+int(syscall.SIGKILL), runCommand([]string{"sh", "-c", "kill -9 $$"}, broker, nil, os.Stderr))
	require.Equal(t, exitNoStart, runCommand([]string{"/no/such/command"}, broker, nil, os.Stderr))
}

func TestSignalsReachTheCommand(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	ready := filepath.Join(t.TempDir(), "ready")
	signals := make(chan os.Signal, 1)
	status := make(chan int, 1)
	go func() {
		script := `trap 'exit 3' TERM; : >"$1"; while :; do sleep 0.01; done`
		status <- runCommand([]string{"sh", "-c", script, "sh", ready}, broker, signals, os.Stderr)
	}()
	require.Eventually(t, func() bool {
		_, err := os.Stat(ready)
		return err == nil
	}, 10*time.Second, 10*time.Millisecond)
	signals <- syscall.SIGTERM
	require.Equal(t, 3, <-status)
}

func TestFailureSavesTheEndOfTheLog(t *testing.T) {
	broker := brokertest.Controlled(t)
	require.NoError(t, broker.Eval(testwait.Context(t), `logger:error("the last words").`))
	var stderr strings.Builder
	require.Equal(t, 0, runCommand([]string{"true"}, broker, nil, &stderr))
	require.Empty(t, stderr.String())

	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	for _, given := range []string{"", filepath.Join(dir, "given")} {
		t.Setenv("LADDER_BROKER_LOG", given)
		require.True(t, testwait.Poll(testwait.Limit, func() bool {
			stderr.Reset()
			require.Equal(t, 1, runCommand([]string{"sh", "-c", "echo FAIL >&2; exit 1"}, broker, nil, &stderr))
			name, ok := strings.CutPrefix(stderr.String(), "FAIL\nwithbroker: the end of the broker's log is in ")
			require.True(t, ok, &stderr)
			require.Contains(t, name, given)
			log, err := os.ReadFile(strings.TrimSpace(name))
			require.NoError(t, err)
			return strings.Contains(string(log), "the last words")
		}))
	}
}
