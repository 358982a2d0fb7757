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
			out, calls, err := ensure(t, "ensure-broker", fakeDebian,
				"USER_ID="+c.user, "OFFERED="+c.offered, "INSTALLED="+c.installed, "DOCKER="+c.docker)
			assert.Equal(t, c.refusal != "", err != nil, "%v: %s", err, out)
			assert.Contains(t, out, c.refusal)
			assert.NotContains(t, calls, "install")
		})
	}
}

// fakeUser is an ordinary user of a Debian that has sudo, but no RabbitMQ until sudo has installed it.
const fakeUser = fakeDebian + `
USER_ID=1000 OFFERED=4.0.5-6 INSTALLED= DOCKER=no
command() { [[ $2 == apt-get || $2 == sudo || -n $INSTALLED ]]; }
sudo() {
	echo "sudo $*" >>"$CALLS"
	if [[ $* == *--install ]]; then INSTALLED=$OFFERED; fi
	[[ $SUDO == allowed ]]
}
`

func TestEnsureBrokerInstallsThroughSudo(t *testing.T) {
	t.Parallel()
	out, calls, err := ensure(t, "ensure-broker", fakeUser, "SUDO=allowed")
	require.NoError(t, err, out)
	assert.Contains(t, out, "the package rabbitmq-server")
	assert.Equal(t, "sudo -n true\nsudo -n scripts/ensure-broker --install\n", calls)
}

func TestEnsureBrokerEndsWithAdviceIfSudoNeedsAPassword(t *testing.T) {
	t.Parallel()
	out, calls, err := ensure(t, "ensure-broker", fakeUser, "SUDO=refused")
	require.Error(t, err)
	assert.Regexp(t, `needs a terminal.*sudo scripts/ensure-broker.*\n$`, out)
	assert.Equal(t, "sudo -n true\n", calls)
}

func TestAPullShowsItsProgress(t *testing.T) {
	t.Parallel()
	const fakeDocker = `docker() { echo "output of $*"; [[ $1 != image ]]; }`
	for _, script := range []string{"ensure-broker", "ensure-postgres"} {
		out, _, err := ensure(t, script, fakeDocker, "LADDER_BROKER=docker", "LADDER_POSTGRES=docker")
		require.NoError(t, err, out)
		assert.Regexp(t, `output of pull (rabbitmq|postgres):`, out)
	}
}

// ensure runs one of the repository's scripts without a terminal, after the shell code in fakes. It
// returns the script's output, and the calls that the fakes have recorded.
func ensure(t *testing.T, script, fakes string, variables ...string) (out, calls string, err error) {
	t.Helper()
	callsFile := filepath.Join(t.TempDir(), "calls")
	require.NoError(t, os.WriteFile(callsFile, nil, 0o600))
	bash := exec.CommandContext(t.Context(), "bash", "-c", fakes+"\n"+`source "$0"`, "scripts/"+script)
	bash.Dir = "../../.."
	bash.Env = append([]string{"PATH=" + os.Getenv("PATH"), "CALLS=" + callsFile}, variables...)
	printed, failure := bash.CombinedOutput()
	called, err := os.ReadFile(callsFile)
	require.NoError(t, err)
	return string(printed), string(called), failure
}
