// Package docs tests the README and the manual. It compiles and runs their code, computes their
// tables, and follows their links.
package docs

import (
	"fmt"
	"io/fs"
	"maps"
	"mime"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

const root = "../../.."

func read(t *testing.T, name string) string {
	t.Helper()
	content, err := os.ReadFile(filepath.Join(root, name))
	require.NoError(t, err)
	return string(content)
}

// files returns the contents of the repository's files that have a suffix, by their paths from the
// root.
func files(t *testing.T, suffix string) map[string]string {
	t.Helper()
	contents := map[string]string{}
	require.NoError(t, fs.WalkDir(os.DirFS(root), ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && name != "." && strings.HasPrefix(entry.Name(), "."):
			return fs.SkipDir
		case strings.HasSuffix(name, suffix):
			contents[name] = read(t, name)
		}
		return nil
	}))
	require.NotEmpty(t, contents)
	return contents
}

// goBlock matches a block of Go in a document. Its group is the code.
var goBlock = regexp.MustCompile("(?s)```go\n(.*?)```")

// TestCodeIsCompiled checks that all Go code in the documents is a copy of code that is compiled, in
// an example or a test. There, the comments "docs: begin" and "docs: end" stand around it.
func TestCodeIsCompiled(t *testing.T) {
	t.Parallel()
	sources := map[string]string{}
	for name, source := range files(t, ".go") {
		for _, found := range regexp.MustCompile(`(?ms)^(\t*)// docs: begin\n+(.*?)\n+\t*// docs: end\n`).FindAllStringSubmatch(source, -1) {
			sources[regexp.MustCompile(`(?m)^`+found[1]).ReplaceAllString(found[2], "")+"\n"] = name
		}
	}
	unused := maps.Clone(sources)
	for name, document := range files(t, ".md") {
		for _, found := range goBlock.FindAllStringSubmatch(document, -1) {
			if code := found[1]; name != "README.md" || !strings.HasPrefix(code, "package ") { // see TestFirstProgram
				assert.NotEmpty(t, sources[code], "%s shows code that is not compiled:\n%s", name, code)
				delete(unused, code)
			}
		}
	}
	for code, name := range unused {
		t.Errorf("%s marks code that no document shows:\n%s", name, code)
	}
}

// TestFirstProgram checks that README and package page show the program of examples/delay, which its
// own test runs.
func TestFirstProgram(t *testing.T) {
	t.Parallel()
	_, program, found := strings.Cut(read(t, "examples/delay/main.go"), "\npackage main\n")
	require.True(t, found)
	assert.Contains(t, read(t, "README.md"), "```go\npackage main\n"+program+"```")
	example := regexp.MustCompile(`(//.*\n)*func Example\(`).ReplaceAllString(read(t, "example_delay_test.go"), "func main(")
	assert.Equal(t, "package ladder_test\n"+program, example)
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
	assert.Contains(t, read(t, "docs/reference/ladders.md"), strings.Join(rows, "\n")+"\n", "the table should be\n%s", strings.Join(rows, "\n"))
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

// localLinks returns a document's links within the repository. The groups of each are the path and
// the anchor. It skips Go code, in which a generic function looks like a link.
func localLinks(document string) [][]string {
	text := goBlock.ReplaceAllString(document, "")
	return regexp.MustCompile(`\]\(([^)#:]*)#?([^):]*)\)`).FindAllStringSubmatch(text, -1)
}

// Each test, file and section that a document names must be there.
func TestDocumentsNameWhatExists(t *testing.T) {
	t.Parallel()
	tests := map[string]bool{}
	for _, source := range files(t, "_test.go") {
		for _, found := range regexp.MustCompile(`(?m)^func ((?:Test|Fuzz|Benchmark|Example)\w*)\(`).FindAllStringSubmatch(source, -1) {
			tests[found[1]] = true
		}
	}
	documents, sections := files(t, ".md"), map[string][]string{}
	for name, document := range documents {
		for _, heading := range regexp.MustCompile(`(?m)^#+ (.*)$`).FindAllStringSubmatch(document, -1) {
			anchor := regexp.MustCompile(`[^\w -]`).ReplaceAllString(strings.ToLower(heading[1]), "")
			sections[name] = append(sections[name], strings.ReplaceAll(anchor, " ", "-"))
		}
	}
	for name, document := range documents {
		for _, found := range regexp.MustCompile("`((?:Test|Fuzz|Benchmark)[A-Z]\\w*)[`/]").FindAllStringSubmatch(document, -1) {
			assert.True(t, tests[found[1]], "%s names %s, which is not there", name, found[1])
		}
		for _, link := range localLinks(document) {
			target := name
			if link[1] != "" {
				target = path.Join(path.Dir(name), link[1])
				assert.FileExists(t, filepath.Join(root, target), name)
			}
			if link[2] != "" && !slices.Contains(sections[target], link[2]) {
				t.Errorf("%s links to %s#%s, which is not there", name, target, link[2])
			}
		}
	}
}

func TestEachPictureIsLinked(t *testing.T) {
	t.Parallel()
	linked := map[string]bool{}
	for name, document := range files(t, ".md") {
		for _, link := range localLinks(document) {
			linked[path.Join(path.Dir(name), link[1])] = true
		}
	}
	require.NoError(t, fs.WalkDir(os.DirFS(root), "docs", func(name string, _ fs.DirEntry, err error) error {
		if strings.HasPrefix(mime.TypeByExtension(path.Ext(name)), "image/") {
			assert.True(t, linked[name], "no page links to %s", name)
		}
		return err
	}))
}
