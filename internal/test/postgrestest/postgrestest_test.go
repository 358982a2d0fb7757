package postgrestest

import (
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testserver"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

// psql returns a command that runs SQL. It skips the test if psql is not installed.
func psql(t *testing.T, url, sql string) *exec.Cmd {
	t.Helper()
	program, err := exec.LookPath("psql")
	if err != nil {
		t.Skip(err)
	}
	return exec.CommandContext(t.Context(), program, "--no-psqlrc", "-qtA", "-v", "ON_ERROR_STOP=1", "-c", sql, url)
}

func query(t *testing.T, url, sql string) string {
	t.Helper()
	out, err := psql(t, url, sql).CombinedOutput()
	require.NoError(t, err, "%s", out)
	return strings.TrimSpace(string(out))
}

func TestPostgresKeepsDataOverKill(t *testing.T) {
	t.Parallel()
	s := Private(t)
	url := s.URL()
	query(t, url, "CREATE TABLE kept AS SELECT 42 AS answer")
	for range 2 {
		const busy = "SELECT count(*) FROM generate_series(1, 1000000000000)"
		client := psql(t, url, busy)
		require.NoError(t, client.Start())
		require.Eventually(t, func() bool {
			return query(t, url, "SELECT count(*) FROM pg_stat_activity WHERE query = '"+busy+"'") == "1"
		}, 10*time.Second, 10*time.Millisecond)

		require.NoError(t, s.Kill(t.Context()))
		require.Error(t, client.Wait())
		require.Error(t, s.probe(t.Context()))
		require.NoError(t, s.Start(t.Context()))
		require.Equal(t, url, s.URL())
		require.Equal(t, "42", query(t, url, "SELECT answer FROM kept"))
	}
}

func TestPostgresURLIsShared(t *testing.T) {
	t.Parallel()
	url := URL(t)
	require.Equal(t, url, URL(t))
	require.Equal(t, "UTF8", query(t, url, "SHOW server_encoding"))
	if os.Getenv("LADDER_POSTGRES_URL") == "" {
		require.NotEqual(t, url, Private(t).URL())
	}
}

func TestPostgresForBenchmarksIsDurable(t *testing.T) {
	t.Parallel()
	testserver.Needed(t)
	s, err := Start(t.Context())
	if err != nil {
		testserver.GiveUp(t, err)
	}
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	require.Equal(t, "on|on", query(t, s.URL(), "SELECT current_setting('fsync'), current_setting('synchronous_commit')"))
}

func TestUnknownWayIsRefused(t *testing.T) {
	t.Setenv("LADDER_POSTGRES", "podman")
	_, err := Start(t.Context())
	require.ErrorContains(t, err, `LADDER_POSTGRES is "podman"; use auto, docker or local`)
}
