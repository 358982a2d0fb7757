// Package readme keeps the documents true: the README's code is compiled and run, its tables are
// computed, and the permissions that it names are tried on a broker.
package readme

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

const root = "../.."

func read(t *testing.T, name string) string {
	t.Helper()
	content, err := os.ReadFile(filepath.Join(root, name))
	require.NoError(t, err)
	return string(content)
}

// TestCodeIsCompiled compares the Go code in documents with code that is compiled: in an example, or
// in a test here. A comment such as "// retries: results" begins it there, and "// retries: end"
// ends it.
func TestCodeIsCompiled(t *testing.T) {
	t.Parallel()
	for document, source := range map[string]string{
		"README.md": "readme/start_test.go", "docs/retries.md": "readme/retries_test.go", "docs/testing.md": "readme/retries_test.go",
		"docs/production.md": "service/main.go readme/retries_test.go", "docs/interop.md": "readme/interop_test.go",
		"docs/timers.md":        "timers/readme_test.go timers/main.go",
		"docs/schedules.md":     "timers/cron/main.go timers/cron/billing.go",
		"docs/journal.md":       "timers/journal_test.go",
		"docs/outages.md":       "readme/outages_test.go",
		"docs/observability.md": "observability/main.go", "docs/watermill.md": "watermill/main.go",
	} {
		name := strings.TrimSuffix(filepath.Base(document), ".md")
		var compiled []string
		var sources strings.Builder
		for file := range strings.FieldsSeq(source) {
			sources.WriteString(read(t, "examples/"+file))
		}
		for _, found := range regexp.MustCompile(`(?s)// `+name+`: \w+\n+(.*?)\n+\t?// `+name+`: end\n`).FindAllStringSubmatch(sources.String(), -1) {
			code := found[1] + "\n"
			if strings.HasPrefix(code, "\t") {
				code = regexp.MustCompile(`(?m)^\t`).ReplaceAllString(code, "")
			}
			compiled = append(compiled, code)
		}
		var shown []string
		for _, found := range regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(read(t, document), -1) {
			if !strings.HasPrefix(found[1], "package ") { // a whole program: see TestFirstProgram
				shown = append(shown, found[1])
			}
		}
		assert.NotEmpty(t, shown, document)
		assert.Equal(t, compiled, shown, document)
	}
}

// TestFirstProgram checks that README and package page show the program of examples/retry, which its
// own test runs.
func TestFirstProgram(t *testing.T) {
	t.Parallel()
	_, program, found := strings.Cut(read(t, "examples/retry/main.go"), "\npackage main\n")
	require.True(t, found)
	assert.Contains(t, read(t, "README.md"), "```go\npackage main\n"+program+"```")
	const example = "// This adds retries to the queue orders, which another program fills. It needs a broker.\nfunc Example() {"
	assert.Equal(t, "package ladder_test\n"+strings.Replace(program, "func main() {", example, 1), read(t, "example_retry_test.go"))
}

// The rows of "Choose the unit and the levels", computed from the ladders.
func TestChoosingTable(t *testing.T) {
	t.Parallel()
	var rows []string
	for _, c := range []struct {
		name   string
		config ladder.Config
	}{
		{"1 ms", ladder.Config{Unit: time.Millisecond, Levels: 22}},
		{"100 ms", ladder.Config{Unit: 100 * time.Millisecond, Levels: 25}},
		{"1 s", ladder.Config{Levels: 12}},
		{"1 s", ladder.Config{}},
		{"1 s", ladder.Config{Levels: 28}},
		{"1 min", ladder.Config{Unit: time.Minute, Levels: 20}},
	} {
		l, err := ladder.New(c.config)
		require.NoError(t, err)
		longest := l.Horizon().Round(time.Minute).String()
		switch days := l.Horizon().Hours() / 24; {
		case days >= 500:
			longest = fmt.Sprintf("%.1f years", days/365.25)
		case days >= 1:
			longest = fmt.Sprintf("%d days", int(days))
		}
		levels := l.Config().Levels
		rows = append(rows, fmt.Sprintf("| %s | %d | %s | %g | %d |", c.name, levels, strings.TrimSuffix(longest, "0s"), float64(levels)/2, l.MaxDestination()))
	}
	assert.Contains(t, read(t, "docs/delays.md"), strings.Join(rows, "\n")+"\n", "the table should be\n%s", strings.Join(rows, "\n"))
}

// Half of the levels is the mean number of hops when all delays are equally likely.
func TestMeanHops(t *testing.T) {
	t.Parallel()
	const levels = 12
	l, err := ladder.New(ladder.Config{Levels: levels})
	require.NoError(t, err)
	hops := 0
	for units := range uint64(1 << levels) {
		for range l.Waits(units) {
			hops++
		}
	}
	require.Equal(t, levels<<levels/2, hops)
}

// Each test, file and section that a document names must be there.
func TestDocumentsNameWhatExists(t *testing.T) {
	t.Parallel()
	tests := map[string]bool{}
	require.NoError(t, filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
		if err == nil && strings.HasSuffix(path, "_test.go") {
			source, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			for _, found := range regexp.MustCompile(`(?m)^func ((?:Test|Fuzz|Benchmark|Example)\w*)\(`).FindAllStringSubmatch(string(source), -1) {
				tests[found[1]] = true
			}
		}
		return err
	}))
	var documents []string
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md"} {
		found, err := filepath.Glob(filepath.Join(root, pattern))
		require.NoError(t, err)
		documents = append(documents, found...)
	}
	sections := map[string][]string{}
	for _, document := range documents {
		content, err := os.ReadFile(document)
		require.NoError(t, err)
		for _, heading := range regexp.MustCompile(`(?m)^#+ (.*)$`).FindAllStringSubmatch(string(content), -1) {
			anchor := regexp.MustCompile(`[^\w -]`).ReplaceAllString(strings.ToLower(heading[1]), "")
			sections[document] = append(sections[document], strings.ReplaceAll(anchor, " ", "-"))
		}
	}
	for _, document := range documents {
		content, err := os.ReadFile(document)
		require.NoError(t, err)
		for _, found := range regexp.MustCompile("`((?:Test|Fuzz|Benchmark)[A-Z]\\w*)[`/]").FindAllStringSubmatch(string(content), -1) {
			assert.True(t, tests[found[1]], "%s names %s, which is not there", document, found[1])
		}
		for _, link := range regexp.MustCompile(`\]\(([^)#:]*)#?([^):]*)\)`).FindAllStringSubmatch(string(content), -1) {
			target := document
			if link[1] != "" {
				target = filepath.Join(filepath.Dir(document), link[1])
				assert.FileExists(t, target, document)
			}
			if link[2] != "" {
				assert.Contains(t, sections[target], link[2], "%s links to %s#%s", document, target, link[2])
			}
		}
	}
}
