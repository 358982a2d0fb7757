package main

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/text/commandline"
)

func TestChangesToTimersAreNoted(t *testing.T) {
	t.Parallel()
	timers, s := newTimerFixture(t), newJournalFixture(t)
	flags := slices.Concat(s.flags, []string{"--operator=anna", "--database", timers.url, "--schema", timers.schema, "timers"})
	do := succeeding(t, flags)
	timers.repeat("reports", "daily")
	timers.leaving("reminders", "large", never, 2)
	timers.leaving("reminders", "larger", never, 2)
	due := time.Now().Add(time.Hour).Truncate(time.Second)

	input := `{"key": "a:1", "delay": "1h"}` + "\n" + `{"key": "a:2", "delay": "1h"}` + "\n" + `{"key": "b", "delay": "1h"}`
	require.Zero(t, commandWith(t, input, slices.Concat(flags, []string{"schedule", "reminders", "--note", "import"})...).code)
	for _, line := range []string{
		"move reminders b --at " + due.Format(time.RFC3339), "move reminders --prefix a: --by 3h --yes --note postponed",
		"cancel reminders b --yes --note paid", "cancel reminders --prefix a: --yes", "cancel reminders larger --yes", "resend reminders --prefix la",
		"run reports daily --yes", "pause reports daily --note broken", "resume reports daily", "end reports daily --yes",
	} {
		assert.NotContains(t, do(line).err, "warning", line)
	}
	for _, line := range []string{"cancel reminders b --yes", "move reminders --prefix a: --by 3h --yes", "pause reports daily"} {
		assert.Equal(t, exitFindings, command(t, slices.Concat(flags, strings.Fields(line))...).code, "it changes nothing: %s", line)
	}
	const daily = `||1|the schedule "daily" for reports|`
	assert.Equal(t, []string{
		`anna|schedule timers||3|timers for reminders|import`,
		`anna|move timers||1|the timer "b" for reminders, to ` + due.Format(commandline.WithOffset) + `|`,
		`anna|move timers||2|the timers for reminders whose keys begin with "a:", by 3h|postponed`,
		`anna|cancel timers||1|the timer "b" for reminders|paid`,
		`anna|cancel timers||2|the timers for reminders whose keys begin with "a:"|`,
		`anna|cancel timers||1|the timer "larger" for reminders|`,
		`anna|resend timers||1|the unsendable timers for reminders whose keys begin with "la"|`,
		"anna|run schedule" + daily, "anna|pause schedule" + daily + "broken", "anna|resume schedule" + daily, "anna|end schedule" + daily,
	}, actionsOf(t, s.do("actions -o json")))
}

func TestTimersContactOnlyABrokerThatIsNamed(t *testing.T) { // no t.Parallel: it sets the environment
	s := newTimerFixture(t)
	s.repeat("reports", "daily")
	proxy, refusing := brokertest.Proxied(t, brokertest.VHost(t))
	proxy.Refuse()
	for _, name := range []string{"LADDER_URL", "LADDER_AMQP_URL", "LADDER_MANAGEMENT_URL"} {
		t.Setenv(name, "") // restores it after the test
		require.NoError(t, os.Unsetenv(name))
	}
	// pause returns the warnings. The proxy takes the place of any broker, even of the default one.
	pause := func(flags ...string) string {
		var line commandLine
		line.connectionHook = func(c *ladder.Connection) *ladder.Connection { c.URLs = []string{refusing}; return c }
		var out, warnings bytes.Buffer
		arguments := slices.Concat(flags, []string{"--database", s.url, "--schema", s.schema, patient, "timers", "pause", "reports", "daily"})
		require.Zero(t, line.run(t.Context(), arguments, streams{strings.NewReader(""), &out, &warnings}), warnings.String())
		assert.Contains(t, out.String(), "The schedule is paused")
		return warnings.String()
	}
	const unreachable = "ladder: warning: if the ladder has a journal, the change was not noted there: the broker cannot be reached: "
	assert.Empty(t, pause())
	assert.Empty(t, pause("--url="))
	assert.Contains(t, pause("--journal"), "ladder: warning: the action was not noted in ladder.25x1s.journal: ")
	assert.Contains(t, pause("--url", refusing), unreachable)
	assert.Contains(t, pause("--url", refusing, "--levels=0"), "ladder: warning: the change was not noted in the journal: wrong usage: --levels 0")
	file := filepath.Join(t.TempDir(), "ladder.json")
	require.NoError(t, os.WriteFile(file, []byte(`{"url": ["`+refusing+`"]}`), 0o600))
	assert.Contains(t, pause("--config", file), unreachable)
	t.Setenv("LADDER_URL", refusing)
	assert.Contains(t, pause(), unreachable)
}
