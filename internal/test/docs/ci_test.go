package docs

import (
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// words returns the words in the first group of all matches of a pattern in a file.
func words(t *testing.T, name, pattern string) (all []string) {
	t.Helper()
	for _, found := range regexp.MustCompile(pattern).FindAllStringSubmatch(read(t, name), -1) {
		all = append(all, regexp.MustCompile(`[\w/]+`).FindAllString(found[1], -1)...)
	}
	require.NotEmpty(t, all, "%s has no %s", name, pattern)
	return all
}

func TestGateBeginsWithTheFirstScreen(t *testing.T) {
	t.Parallel()
	screen, _, _ := strings.Cut(read(t, "README.md"), "\n## ")
	commands := regexp.MustCompile(`(?m)^ {4}(\S.*?) +#`).FindAllStringSubmatch(screen, -1)
	require.Len(t, commands, 2)
	gate := words(t, ".ci/run", `readonly gate=\((.*)\)`)
	for i, command := range commands {
		assert.Regexp(t, `(?m)^stage_`+gate[i]+`\(\) .* `+command[1]+`; }$`, read(t, ".ci/run"))
	}
}

func TestWorkflowsRunEachStage(t *testing.T) {
	t.Parallel()
	const stages = `(?m)^ +stages: ([^$\n]*)$`
	gate, others := words(t, ".ci/run", `readonly gate=\((.*)\)`), words(t, ".ci/run", `readonly others=\((.*)\)`)
	all, weekly := slices.Concat(gate, others), words(t, ".github/workflows/weekly.yml", stages)
	assert.ElementsMatch(t, all, words(t, ".ci/run", `(?m)^stage_(\w+)\(\)`))
	onPush := words(t, ".github/workflows/gate.yml", stages)
	assert.Subset(t, onPush, gate)
	assert.Subset(t, slices.Concat(onPush, weekly), others)
	assert.Subset(t, all, slices.Concat(onPush, weekly))
	assert.Subset(t, all, words(t, ".github/workflows/release.yml", stages))
}

func TestCIRunsAllTests(t *testing.T) {
	t.Parallel()
	for target := range strings.FieldsSeq(regexp.MustCompile(`(?m)^test-all: (.*) ##`).FindStringSubmatch(read(t, "Makefile"))[1]) {
		assert.Regexp(t, `(?m)^stage_\w+\(\) { tests make `+target+`[ ;]`, read(t, ".ci/run"))
	}
}

func TestGateHasTheTestsOfAllGuarantees(t *testing.T) {
	t.Parallel()
	for _, name := range words(t, "docs/guarantees.md", `(TestFault\w+)`) {
		assert.NotRegexp(t, `^TestFaultLong`, name, "the gate leaves this test out")
	}
}

func TestDependabotKnowsEachModule(t *testing.T) {
	t.Parallel()
	var directories []string
	for name := range files(t, "go.mod") {
		directories = append(directories, path.Dir("/"+name))
	}
	assert.ElementsMatch(t, directories, words(t, ".github/dependabot.yml", `(?m)^ +- (/.*)`))
}
