package main

import (
	"bytes"
	"fmt"
	"os"
	"os/user"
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

func TestActionsOnMessagesAreNoted(t *testing.T) {
	t.Parallel()
	s := newFailedFixture(t, 6, func(i int) string { return fmt.Sprint(i) })
	s.flags = append(s.flags, "--operator=anna")
	do := succeeding(t, s.flags)
	do("declare --journal")

	do("failed replay mailer --dry-run")
	s.await("mailer.failed", 6)
	dropping := slices.Concat(s.flags, strings.Fields("failed drop mailer --message-id m1 --message-id m0 --note spam"))
	require.Equal(t, exitUsage, answering(t, func() string { return "no" }, dropping...).code)
	s.await("mailer.failed", 6)
	require.Zero(t, answering(t, func() string { return "drop" }, dropping...).code)
	s.await("mailer.failed", 4)
	body := filepath.Join(t.TempDir(), "body.json")
	require.NoError(t, os.WriteFile(body, []byte("{}"), 0o600))
	require.Zero(t, s.do("failed", "replay", "mailer", "--message-id", "m2", "--body", body).code)
	s.await("mailer.failed", 3)
	do("failed replay mailer --search down --except spam --to mailer --rate 500 --note fixed")

	do("bind mailer mail")
	for _, destination := range []string{"mial", "other"} {
		do("publish " + destination + " 0s --body x")
	}
	const parking = "ladder.1x100ms.parking"
	s.await(parking, 2)
	do("parking replay --destination mial --to mail --note typo")
	s.await(parking, 1)
	do("parking drop --yes --note unused")

	assert.Equal(t, []string{
		`anna|drop|mailer|2|all messages with the identifiers "m0", "m1"|spam`,
		`anna|correct|mailer|1|all messages with the identifier "m2"|`,
		`anna|replay|mailer|3|all messages with the text "down" without the text "spam", to queue "mailer", at most 500 a second|fixed`,
		`anna|replay|` + parking + `|1|all messages for "mial", to destination "mail"|typo`,
		`anna|drop|` + parking + `|1|all messages|unused`,
	}, actionsOf(t, do("actions -o json")))
	assert.Regexp(t, `m1 +mailer +dropped by anna +spam +ladder command on .+\n$`, do("history m1").out)
	assert.Len(t, actionsOf(t, do("actions --message-id m2 -o json")), 1)
}

func TestActionsOnQueuesAreNoted(t *testing.T) {
	t.Parallel()
	flags, _ := at(t)
	do := succeeding(t, append(flags, "--levels=1", "--operator=deploy"))
	do("declare --journal --consumer inbox=a")
	do("pause inbox --note outage")
	do("pause inbox --for 90m")
	do("resume inbox --note over")
	do("isolate --all --note safer")
	assert.Equal(t, []string{
		"deploy|pause|inbox|1||outage", "deploy|pause|inbox|1|for 1h30m|", "deploy|resume|inbox|1||over",
		"deploy|isolate||1|all queues|safer",
	}, actionsOf(t, do("actions -o json")))
}

func TestActionsOnLaddersAreNoted(t *testing.T) {
	t.Parallel()
	flags, _ := at(t)
	do := succeeding(t, append(flags, "--levels=1", "--operator=deploy"))
	do("declare --journal")
	do("realign --note restarted")
	do("--name old declare")
	do("--name old move --to-name ladder --yes")
	assert.Equal(t, []string{
		"deploy|realign||0|all waiting messages|restarted", "deploy|move||0|all messages of old.1x100ms|",
	}, actionsOf(t, do("actions -o json")))

	do("--name old declare --consumer inbox=a")
	assert.Empty(t, do("--name old resume inbox").err, "it has no journal, and none is expected")
	assert.Regexp(t, `^ladder: warning: the action was not noted in old.1x100ms.journal: there is no journal for .*\n$`, do("--name old --journal resume inbox").err)
}

func TestTheNameOfTheOperator(t *testing.T) { // no t.Parallel: it sets the environment
	current, err := user.Current()
	require.NoError(t, err)
	t.Setenv("SUDO_USER", "")
	assert.Equal(t, current.Username, new(ladderFlags).operatorName())
	t.Setenv("SUDO_USER", "anna")
	assert.Equal(t, "anna", (&ladderFlags{Operator: " "}).operatorName())
	assert.Equal(t, "nightly", (&ladderFlags{Operator: "nightly"}).operatorName())
}

func TestManyIdentifiersFitIntoTheJournal(t *testing.T) {
	t.Parallel()
	var flags filterFlags
	for i := range 100 {
		flags.MessageID = append(flags.MessageID, fmt.Sprintf("%036d", i))
	}
	f, err := flags.filter()
	require.NoError(t, err)
	text := f.describeForJournal("all messages", "slowly")
	assert.Regexp(t, `^all messages with the identifiers ("\d+", ){14}"0+14" and 85 more, slowly$`, text)
}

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
		assert.Equal(t, exitNegative, command(t, slices.Concat(flags, strings.Fields(line))...).code, "it changes nothing: %s", line)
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
