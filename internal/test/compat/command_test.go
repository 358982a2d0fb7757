package compat

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
)

// grammar returns the commands, flags, defaults and variables: see testdata/grammar.
func grammar(t *testing.T, tr tree) facts {
	t.Helper()
	out, err := execute(t.Context(), "", nil, tr.command(t), "compat-grammar")
	require.NoError(t, err)
	found := facts{}
	for _, line := range lines(out) {
		found[line] = true
	}
	require.NotEmpty(t, found)
	return found
}

// correctedFacts maps released facts that gave wrong results to the facts that replace them.
var correctedFacts = map[string]string{
	// Consumers may need all of the 20 seconds to notice a pause, so the command failed at random.
	`ladder pause: --wait defaults to "20s"`: `ladder pause: --wait defaults to "1m"`,
}

// checkGrammar lets a released command accept more and require less.
func checkGrammar(t *testing.T, released, next tree) (err error) {
	t.Helper()
	const required = " is required"
	was, is := grammar(t, released), grammar(t, next)
	for fact := range is {
		if command, _, _ := strings.Cut(fact, ":"); was[command] && !was[fact] && strings.HasSuffix(fact, required) {
			err = errors.Join(err, fmt.Errorf("new: %s", fact))
		}
	}
	maps.DeleteFunc(was, func(fact string, _ bool) bool { return strings.HasSuffix(fact, required) })
	for wrong, corrected := range correctedFacts {
		if was[wrong] {
			delete(was, wrong)
			was[corrected] = true
		}
	}
	return errors.Join(err, was.keptIn(is))
}

// script has command lines with their exit codes. It runs on the data of testdata/stored. The
// output of inspect and canary varies with timing, so only jsonKeys watches it.
var script = []struct {
	line string
	code int
}{
	{"explain 42s", 0},
	{"explain 1000w", 2},
	{"explain --no-such-flag", 2},
	{"permissions publisher", 0},
	{"definitions", 0},
	{"declare", 0},
	{"declare --timeout 1s --url REFUSING", 3},
	{"declare --queue-type quorum", 4},
	{"verify --name missing", 1},
	{"publish welcome-classic 20m --body text", 0},
	{"failed list mailer-classic", 0},
	{"failed replay mailer-classic", 0},
	{"failed drop mailer-classic --note test --yes", 0},
	{"parking list", 0},
	{"bind mailer-classic unbound-classic", 0},
	{"parking replay", 0},
	{"unbind mailer-classic unbound-classic", 0},
	{"parking drop --note test --yes", 0},
	{"timers list reminders", 0},
	{"timers move reminders move --delay 2h", 0},
	{"timers cancel reminders cancel --yes", 0},
	{"timers cancel reminders absent --yes", 1},
	{"migrate --from-levels 12 --levels 13", 1}, // its destinations are not bound
	{"declare --levels 1", 0},
	{"declare --levels 2", 0},
	{"realign --levels 1", 0},
	{"move --levels 1 --to-levels 2 --yes", 0},
	{"remove --levels 1 --force --yes", 0},
}

// answers runs the script and returns the outer keys of each JSON output. It fails the test at a
// wrong exit code.
func answers(t *testing.T, tr tree) facts {
	t.Helper()
	brokertest.For(t) // without servers, each caller must skip
	postgrestest.URL(t)
	return once(t, "the script of "+tr.name, func() facts {
		stored, command := tr.program(t, "stored"), tr.command(t)
		s := newSite(t)
		_, err := s.run(t, stored, "-leave", "script", "classic", "timers")
		require.NoError(t, err)
		s.configure(t, map[string]any{"name": "classic", "levels": 12, "queue-type": "classic", "output": "json", "timeout": "1m"})
		proxy, refusing := brokertest.Proxied(t, s.url)
		proxy.Refuse()
		found := facts{}
		for _, step := range script {
			out, err := s.run(t, command, strings.Fields(strings.ReplaceAll(step.line, "REFUSING", refusing))...)
			require.Equal(t, step.code, exitCode(t, err), "exit code of `ladder %s` in %s: %v\n%s", step.line, tr.name, err, out)
			if out != "" {
				var value any
				require.NoError(t, json.Unmarshal([]byte(out), &value), "`ladder %s` in %s: %s", step.line, tr.name, out)
				found.addOuterKeys("`ladder "+step.line+"` prints ", value)
			}
		}
		return found
	})
}

func exitCode(t *testing.T, err error) int {
	t.Helper()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return exit.ExitCode()
	}
	require.NoError(t, err)
	return 0
}

// addOuterKeys adds the keys of an object, or of the objects in an array.
func (f facts) addOuterKeys(path string, value any) {
	switch value := value.(type) {
	case []any:
		for _, element := range value {
			f.addOuterKeys(path+"[]", element)
		}
	case map[string]any:
		for key := range value {
			f.addf("%s.%s", path, key)
		}
	}
}
