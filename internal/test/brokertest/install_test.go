package brokertest

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// fakeDebian replaces the programs that scripts/ensure-broker asks about the machine.
const fakeDebian = `
id() { echo "$USER_ID"; }
apt-get() { echo "$1" >>"$CALLS"; }
apt-cache() { printf 'rabbitmq-server:\n  Installed: (none)\n  Candidate: %s\n' "$OFFERED"; }
dpkg-query() { [[ -n $INSTALLED ]] && echo "installed $INSTALLED"; }
docker() { [[ $DOCKER == yes ]]; }
command() { [[ $2 == apt-get || -n $INSTALLED && $2 != brew ]]; }
`

func TestEnsureBrokerChecksTheVersion(t *testing.T) {
	t.Parallel()
	script, err := os.ReadFile("../../../scripts/ensure-broker")
	require.NoError(t, err)
	const jammy = "3.9.27-0ubuntu0.2"
	for name, c := range map[string]struct{ user, offered, installed, docker, refusal string }{
		"old package for root":     {user: "0", offered: jammy, refusal: "apt-get offers RabbitMQ " + jammy + ", but ladder needs 3.10"},
		"old package for a user":   {user: "1000", offered: jammy, refusal: "apt-get offers RabbitMQ " + jammy + ", but ladder needs 3.10"},
		"oldest supported package": {user: "1000", offered: "3.10.8-1.1", refusal: "sudo scripts/ensure-broker"},
		"newer package":            {user: "1000", offered: "4.0.5-6", refusal: "sudo scripts/ensure-broker"},
		"no package lists":         {user: "1000", refusal: "sudo scripts/ensure-broker"},
		"old server":               {user: "0", offered: "4.0.5-6", installed: jammy, refusal: "this machine has RabbitMQ " + jammy},
		"old server and Docker":    {user: "0", installed: jammy, docker: "yes"},
		"supported server":         {user: "0", offered: jammy, installed: "3.12.1-1"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			calls := filepath.Join(t.TempDir(), "calls")
			require.NoError(t, os.WriteFile(calls, nil, 0o600))
			bash := exec.CommandContext(t.Context(), "bash", "-c", fakeDebian+string(script))
			bash.Env = []string{
				"PATH=" + os.Getenv("PATH"), "CALLS=" + calls,
				"USER_ID=" + c.user, "OFFERED=" + c.offered, "INSTALLED=" + c.installed, "DOCKER=" + c.docker,
			}
			out, err := bash.CombinedOutput()
			assert.Equal(t, c.refusal != "", err != nil, "%v: %s", err, out)
			assert.Contains(t, string(out), c.refusal)
			called, err := os.ReadFile(calls)
			require.NoError(t, err)
			assert.NotContains(t, string(called), "install")
		})
	}
}
