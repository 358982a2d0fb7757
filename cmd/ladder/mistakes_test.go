package main

import (
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/alecthomas/kong"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// closedServers are flags with which a command that gets past its checks fails at once.
const closedServers = " --url amqp://127.0.0.1:1 --database postgres://127.0.0.1:1/shop --timeout 1ms"

func assertRefused(t *testing.T, r ran, want string) {
	t.Helper()
	assert.Equal(t, exitUsage, r.code, r.err)
	assert.Contains(t, r.err, want)
}

func assertGoesOn(t *testing.T, r ran, warning string) {
	t.Helper()
	assert.NotEqual(t, exitUsage, r.code, r.err)
	assert.Contains(t, r.err, warning)
}

func TestAChangeRefusesEmptyFlags(t *testing.T) {
	t.Parallel()
	for _, line := range []string{
		"parking replay --destination= --to mail",
		"parking replay --to=",
		"parking drop --note a --exchange=",
		"failed replay mailer --note=",
		"timers cancel mail trial:1 --schema=",
		"publish mail 1s --body a --message-id=",
		"clean --failed-queues=",
		"move --to-levels 3 --to-url=",
		"move --to-levels 3 --to-queue-type=",
		"declare --exchange events --exchange=",
	} {
		flag := strings.TrimRight(regexp.MustCompile(`--[a-z-]+=( |$)`).FindString(line), "= ")
		assertRefused(t, command(t, strings.Fields(line+closedServers)...), flag+` "": must not be empty`)
	}
}

func TestEmptyFlagsThatHaveAMeaning(t *testing.T) {
	t.Parallel()
	for _, line := range []string{"resume mailer --management-url=", "resume mailer --format celery --name=", "publish mail 1s --body= --content-type="} {
		r := command(t, strings.Fields(line+closedServers)...)
		assert.Equal(t, exitUnreachable, r.code, r.err)
	}
	assert.Equal(t, exitUnreachable, command(t, "timers", "resend", "mail", "--url=", "--database=postgres://127.0.0.1:1/shop").code)
	assertRefused(t, command(t, "resume", "mailer", "--url="), "URL")
}

func TestAChangeRefusesAnEmptyVariableThatOverridesTheFile(t *testing.T) {
	t.Parallel()
	assertRefused(t, alone(t, "", "resume mailer"+closedServers, "LADDER_CONFIG="), "LADDER_CONFIG is empty")
	const cancel = "timers cancel mail trial:1 --yes" + closedServers
	const file = `{"schema": "shop"}`
	const says = `LADDER_SCHEMA is empty, and overrides "schema" of the file`
	assertRefused(t, alone(t, file, cancel, "LADDER_SCHEMA="), says)
	assertGoesOn(t, alone(t, file, "timers list mail"+closedServers, "LADDER_SCHEMA="), says)
	assertGoesOn(t, alone(t, file, cancel+" --schema other", "LADDER_SCHEMA=", "LADDER_OPERATOR="), "")
}

func TestAChangeRefusesALocalTimeInAnUnknownZone(t *testing.T) {
	t.Parallel()
	if runtime.GOOS == "windows" {
		t.Skip("TZ has no effect there")
	}
	const misspelled = "TZ=Asia/Tokio"
	const says = `TZ "Asia/Tokio" is not a time zone`
	const drop = "failed drop mailer --note old --yes" + closedServers
	const move = "timers move mail trial:1" + closedServers
	for _, line := range []string{
		drop + " --until 2026-12-24",
		drop + " --since 00:00",
		move + " --at 2099-12-24T09:00",
		"delayed stop --note old --yes --due-since 2026-12-24T09:00" + closedServers,
	} {
		assertRefused(t, alone(t, "", line, misspelled), says)
	}
	for _, line := range []string{
		drop + " --since 2h --until now",
		drop + " --until 2026-12-24T09:00+09:00",
		move + " --at 2099-12-24T09:00:00+00:00",
		"timers list --until 2026-12-24" + closedServers,
	} {
		assertGoesOn(t, alone(t, "", line, misspelled), says)
	}
	assertGoesOn(t, alone(t, "", drop+" --until 2026-12-24", "TZ=Asia/Tokyo"), "")

	schedule := func(at string) ran {
		file := filepath.Join(t.TempDir(), "timers.json")
		require.NoError(t, os.WriteFile(file, []byte(`{"key": "a", "at": "`+at+`"}`), 0o600))
		return alone(t, "", "timers schedule mail "+file+closedServers, misspelled)
	}
	tomorrow := time.Now().AddDate(0, 0, 2).Format(time.DateOnly)
	assertRefused(t, schedule(tomorrow+" 09:00"), "line 1: "+says)
	assertGoesOn(t, schedule(tomorrow+"T09:00:00+00:00"), says)
}

// hasLocalTime finds the flags that take a time by their placeholder.
func TestFlagsForTimesHaveTheirPlaceholder(t *testing.T) {
	t.Parallel()
	parser, err := kong.New(new(commandLine))
	require.NoError(t, err)
	for _, node := range parser.Model.Leaves(true) {
		for _, flag := range node.Flags {
			words := strings.Split(flag.Name, "-")
			if slices.Contains(words, "since") || slices.Contains(words, "until") || flag.Target.Type() == reflect.TypeFor[timeFlag]() {
				assert.Equal(t, timePlaceholder, flag.PlaceHolder, "%s --%s", node.Path(), flag.Name)
			}
		}
	}
}

func TestArgumentsMustBeUTF8(t *testing.T) {
	t.Parallel()
	for _, line := range []string{"failed drop mailer --note a --for-key M\xfcller", "timers cancel mail M\xfcller", "publish mail 1s --body=M\xfcller"} {
		assertRefused(t, command(t, strings.Fields(line+closedServers)...), `M\xfcller" is not UTF-8`)
	}
	r := command(t, "status", "--url", "amqp://shop:secr\xe9t@127.0.0.1:1")
	assertRefused(t, r, "is not UTF-8")
	assert.NotContains(t, r.err, "secr")
}
