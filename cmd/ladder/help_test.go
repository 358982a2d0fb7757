package main

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// helpOn returns what "ladder help" prints about a topic on a terminal of 80 columns.
func helpOn(t *testing.T, topic string) string {
	t.Helper()
	r := onTerminal(t, strings.Fields("help "+topic)...)
	require.Equal(t, exitOK, r.code, r.out)
	return r.out
}

func TestHelpListsAllCommandsBriefly(t *testing.T) {
	t.Parallel()
	help := helpOn(t, "")
	assertFits(t, help, 80)
	assert.LessOrEqual(t, strings.Count(help, "\n"), 44)
	for _, node := range kong.Must(&commandLine{}).Model.Children {
		assert.Regexp(t, `(?m)^  (\w+, )*`+node.Name+`\b`, help)
	}
	assert.Regexp(t, `(?s)Everyday commands:.*  failed .*  declare .*ladder help settings.*-o json.*Exit codes`, help)
}

func TestHelpOfACommandShowsOnlyItsOwnFlags(t *testing.T) {
	t.Parallel()
	examples := regexp.MustCompile(`(?m)^ {4}[^ ].*$`) // they stay whole, so that they can be copied
	for _, node := range kong.Must(&commandLine{}).Model.Leaves(true) {
		help := helpOn(t, node.Path())
		assertFits(t, examples.ReplaceAllString(help, ""), 80)
		assert.NotContains(t, help, "--levels=")
		assert.Contains(t, help, "`ladder help settings`")
		for _, flag := range node.Flags {
			for _, name := range append([]string{flag.Name}, flag.Aliases...) {
				assert.True(t, flag.Hidden || strings.Contains(strings.ReplaceAll(help, "[no-]", ""), "--"+name), "%s --%s", node.Path(), name)
			}
		}
	}
}

func TestHelpShowsAliases(t *testing.T) {
	t.Parallel()
	var flags struct {
		Most int `help:"The most rows." aliases:"limit"`
	}
	assert.Equal(t, "The most rows. Alias: --limit.", describeValue(kong.Must(&flags, kong.NoDefaultHelp()).Model.Flags[0].Value))
}

func TestHelpOnSettings(t *testing.T) {
	t.Parallel()
	help := helpOn(t, "settings")
	assertFits(t, help, 80)
	assert.Contains(t, help, "Keep passwords")
	assert.NotContains(t, help, "canary")
	for _, flag := range kong.Must(&commandLine{}).Model.Flags {
		assert.Contains(t, help, "--"+flag.Name)
		for _, variable := range flag.Envs {
			assert.Contains(t, help, "$"+variable)
		}
	}
}

func TestHelpWorksWithBrokenSettings(t *testing.T) { // no t.Parallel: it sets the environment
	t.Chdir(t.TempDir())
	require.NoError(t, os.WriteFile(defaultConfig, []byte("{"), 0o600))
	for _, levels := range []string{"20", "many"} {
		t.Setenv("LADDER_LEVELS", levels)
		for _, name := range []string{"", "failed", "failed list", "completion", "version"} {
			want := command(t, strings.Fields("help "+name)...)
			assert.Contains(t, want.out, "Usage: ladder "+name)
			assert.Equal(t, ran{exitOK, want.out, ""}, command(t, strings.Fields("--help "+name)...))
		}
		assert.Equal(t, ran{exitUsage, "", command(t, "-h").out}, command(t))
		assert.Equal(t, ran{exitUsage, "", command(t, "failed", "-h").out}, command(t, "failed"))
		assert.Contains(t, command(t, "failed").err, "Commands:\n  failed list")
		assert.Equal(t, exitOK, command(t, "help", "settings").code)
	}
}

func TestUsageErrorsPointAtHelp(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]string{
		"holds":                "unknown command holds, did you mean `ladder retries holds`?\nTry `ladder --help`.",
		"help holds":           "unknown command holds, did you mean `ladder retries holds`?\nTry `ladder --help`.",
		"-o json insspect":     "did you mean `ladder inspect`?\nTry `ladder --help`.",
		"replay mailer":        "did you mean `ladder failed replay` or `ladder parking replay` or `ladder stopped replay`?",
		"insp":                 `unknown command insp, did you mean "inspect"?`,
		"nonsense":             "unknown command nonsense\nTry `ladder --help`.",
		"failed lsit":          "did you mean `ladder failed list`?\nTry `ladder failed --help`.",
		"help failed lsit":     "did you mean `ladder failed list`?\nTry `ladder failed --help`.",
		"failed list a holds":  "unexpected argument holds\nTry `ladder failed list --help`.",
		"failed list --colour": "unknown flag --colour\nTry `ladder failed list --help`.",
		"explain":              "Try `ladder explain --help`.",
		"explain 1s -o csv":    "Try `ladder explain --help`.",
	} {
		r := command(t, strings.Fields(line)...)
		assert.Equal(t, exitUsage, r.code, line)
		assert.Empty(t, r.out, line)
		assert.Contains(t, r.err, want, line)
	}
}

func TestUnknownCommandsShowNoPassword(t *testing.T) {
	t.Parallel()
	for _, url := range append(mangled("amqp", 10), secret+"@127.0.0.1") {
		for _, before := range []string{"", "help", "failed", "help failed", "completion"} {
			assert.NotContains(t, offlineCommand(t.Context(), append(strings.Fields(before), url)...), secret)
		}
	}
}

func TestAnArgumentWithADashGetsAHint(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]bool{
		"failed show mailer -abc": true, "history -oops": true, "history -hello": true, "history --x1": true, "timers cancel d -5": true,
		"pause -q": true, "verify -q": false, "pause": false, "history --most x": false,
	} {
		r := command(t, strings.Fields(line)...)
		assert.Equal(t, exitUsage, r.code, line)
		assert.Equal(t, want, strings.Contains(r.err, `put "--" before it`), "%s: %s", line, r.err)
	}
}

func TestKeyWithoutCertGetsAHint(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]struct{ namesTLS, namesForKey bool }{
		"failed list hooks --key acme":      {true, true},
		"failed replay --key=acme hooks":    {true, true},
		"history --key main.go":             {true, true}, // the file exists
		"retries holds --key .":             {true, true},
		"timers cancel mail --key acme":     {true, false},
		"--key acme verify":                 {true, false},
		"history --key acme --cert main.go": {},
		"history --most x -- --key":         {},
		"retries holds --keys --most x":     {},
	} {
		r := command(t, strings.Fields(line)...)
		assert.Equal(t, exitUsage, r.code, line)
		assert.Equal(t, want.namesTLS, strings.Contains(r.err, "TLS"), "%s: %s", line, r.err)
		assert.Equal(t, want.namesForKey, strings.Contains(r.err, "--for-key"), "%s: %s", line, r.err)
	}
}
