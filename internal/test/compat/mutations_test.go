package compat

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A mutation breaks a promise. files, pattern and cause are regular expressions.
type mutation struct {
	name                        string
	files, pattern, replacement string
	check                       check
	cause                       string // in the error of the check
	// alone gives the mutation a tree of its own, because its check could fail for another one. The
	// others share a tree, which is compiled once.
	alone bool
}

var mutations = []mutation{
	{
		name:  "a removed method",
		files: `^ops/.*\.go$`, pattern: `func \(o \*Operator\) Verify\(`, replacement: `func (o *Operator) _(`,
		check: programChecks["API"], cause: `\(\*Operator\)\.Verify: removed`,
	},
	{
		// All callers are renamed too, so only the released modules miss the name.
		name:  "a renamed function of a frozen package",
		files: `\.go$`, pattern: `\bInWords\b`, replacement: `WithDays`,
		check: fromRelease(withFrozenInternals, checkModules), cause: `undefined: commandline\.InWords`,
	},
	{
		name:  "a renamed flag",
		files: `^cmd/ladder/.*\.go$`, pattern: `\bBodyFile\b`, replacement: `BodyPath`,
		check: programChecks["command line"], cause: `ladder publish: --body-file`,
	},
	{
		name:  "another queue argument",
		files: `^\w+\.go$`, pattern: `"reject-publish"`, replacement: `"drop-head"`,
		check: checkData("unit"), cause: `(?s)^step 2.*x-overflow`,
	},
	{
		name:  "another default",
		files: `^\w+\.go$`, pattern: `DefaultLevels = 25`, replacement: `DefaultLevels = 26`,
		check: programChecks["API"], cause: `DefaultLevels: value changed from 25 to 26`,
	},
	{
		name:  "another default of a field",
		files: `^consumer\.go$`, pattern: `c\.Concurrency, 10\)`, replacement: `c.Concurrency, 11)`,
		check: programChecks["defaults"], cause: `ConsumerConfig\.Concurrency defaults to 10`,
	},
	{
		name:  "a renamed column",
		files: `^timer/.*\.(go|sql)$`, pattern: `\bcontent_type\b`, replacement: `media_type`,
		check: checkData("timers"), cause: `(?s)^step 2.*column \S*media_type.* does not exist`, alone: true,
	},
	{
		name:  "a renamed metric",
		files: `^ladderotel/.*\.go$`, pattern: `"ladder\.parked"`, replacement: `"ladder.parking"`,
		check: programChecks["metrics"], cause: `"ladder\.parked"`,
	},
	{
		name:  "a renamed JSON key",
		files: `^cmd/ladder/.*\.go$`, pattern: `json:"first_failure`, replacement: `json:"first`,
		check: programChecks["JSON"], cause: `\.first_failure`,
	},
	{
		name:  "a renamed field of notes",
		files: `^internal/journal/format\.go$`, pattern: `json:"next,`, replacement: `json:"until,`,
		check: programChecks["journal"], cause: `until\\":1800000002000`, alone: true,
	},
	{
		name:  "a renamed kind of notes",
		files: `^internal/journal/format\.go$`, pattern: `"postponed"`, replacement: `"delayed"`,
		check: programChecks["journal"], cause: `"delayed"`, alone: true,
	},
	{
		name:  "a renamed field of origins",
		files: `^internal/wire/origin\.go$`, pattern: `"proof"`, replacement: `"signature"`,
		check: checkLaterData("origin"), cause: `(?s)^step 2.*unexpected: origin: received "retried" [^\n]*user: false`,
	},
	{
		name:  "a renamed argument of pauses",
		files: `^internal/entry/.*\.go$`, pattern: `"since"`, replacement: `"began"`,
		check: checkLaterData("pause"), cause: `(?s)^step 2.*pause: DAMAGED times`,
	},
	{
		name:  "a renamed header of spans",
		files: `^timer/run\.go$`, pattern: `"recurring-next-run"`, replacement: `"recurring-until"`,
		check: checkLaterData("schedules"), cause: `(?s)^step 2.*missing: schedules: received "sent"`,
	},
	{
		name:  "a renamed header of deferred messages",
		files: `^internal/wire/headers\.go$`, pattern: `"ladder-deferred"`, replacement: `"ladder-waiting"`,
		check: fromRelease(withKeys, checkData("keys")), cause: `(?s)^step 2.*unexpected: keys: [^\n]*waited for its key: false`,
	},
	{
		name:  "a renamed header of failures",
		files: `^headers\.go$`, pattern: `"ladder-failure-key"`, replacement: `"ladder-customer"`,
		check: fromRelease(withRoutes, checkData("failures")), cause: `(?s)^step 2.*"plain" is found by its key: false`,
	},
	{
		name:  "a rewritten golden file",
		files: `^testdata/routes`, pattern: `level-00`, replacement: `level-0`,
		check: programChecks["golden files"], cause: `testdata/routes\.golden\.tsv`,
	},
}

// checkLaterData is like checkData, but begins with the first release that has the part.
func checkLaterData(part string) check { return fromRelease(withLaterFeatures, checkData(part)) }

// fromRelease returns a check that always compares with the given release.
func fromRelease(commit string, c check) check {
	return func(t *testing.T, _, next tree) error {
		t.Helper()
		return c(t, treeOf(t, commit), next)
	}
}

func TestChecksNameEachBreak(t *testing.T) {
	t.Parallel()
	for _, m := range mutations {
		t.Run(m.name, func(t *testing.T) {
			t.Parallel()
			err := m.check(t, releases(t)[0], m.tree(t))
			require.Error(t, err)
			require.Regexp(t, m.cause, err.Error())
		})
	}
}

// tree returns the working tree with the mutation.
func (m mutation) tree(t *testing.T) tree {
	t.Helper()
	tr := workingTree(t)
	if m.alone {
		tr.name += " with " + m.name
		return m.apply(t, tr)
	}
	tr.name, tr.unoptimized = tr.name+" with mutations", true
	return once(t, tr.name, func() tree {
		for _, shared := range mutations {
			if !shared.alone {
				tr = shared.apply(t, tr)
			}
		}
		return tr
	})
}

// apply returns a tree that also has the mutation. Its files stay as they are.
func (m mutation) apply(t *testing.T, tr tree) tree {
	t.Helper()
	pattern, matched := regexp.MustCompile(m.pattern), false
	for _, file := range tr.files(t, regexp.MustCompile(m.files).MatchString) {
		text, err := tr.read(tr.path(file))
		require.NoError(t, err)
		if pattern.Match(text) && !strings.HasSuffix(file, "_test.go") {
			mutated := filepath.Join(lastingDir(t), filepath.Base(file))
			require.NoError(t, os.WriteFile(mutated, pattern.ReplaceAll(text, []byte(m.replacement)), 0o600))
			tr, matched = tr.with(file, mutated), true
		}
	}
	require.True(t, matched, "%s matches nothing in %s: adapt the mutation", m.pattern, m.files)
	return tr
}
