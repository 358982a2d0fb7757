package compat

import (
	"fmt"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	exampleProgram = regexp.MustCompile(`(^|/)examples?/`)
	// compileError captures the file and the line of an error.
	compileError = regexp.MustCompile(`(?m)^(\S+\.go):(\d+):.*`)
)

// brokenExamples returns the lines of a release's examples that do not compile in the next tree. It
// quotes those lines and not the errors, whose wording depends on the version of Go.
func brokenExamples(t *testing.T, released, next tree) (broken []string) {
	t.Helper()
	dirs := set{}
	originals := map[string]string{} // by the paths that errors can name
	for _, file := range released.examples(t) {
		place := path.Join("compat", strings.Replace(file, "_test.go", ".go", 1))
		next = next.with(place, released.path(file))
		originals[next.path(place)] = file
		originals[released.path(file)] = file
		dirs.addf("./%s", path.Dir(place))
	}
	// With -export, go list compiles without linking.
	args := []string{"-export", "-e", "-f", "{{with .Error}}{{println .}}{{end}}{{range .DepsErrors}}{{println .}}{{end}}"}
	out, err := next.runGo(t, "list", append(args, dirs.sorted()...)...)
	require.NoError(t, err)
	failures := compileError.FindAllStringSubmatch(out, -1)
	require.Equal(t, out == "", len(failures) == 0, "an error names no line: %s", out)
	for _, found := range failures {
		location := found[1]
		if !filepath.IsAbs(location) {
			location = next.path(location)
		}
		file := originals[location]
		require.NotEmpty(t, file, "the error is in no example: %s", found[0])
		number, err := strconv.Atoi(found[2])
		require.NoError(t, err)
		source := released.read(t, file)
		hasTests := strings.Contains(source, "\nfunc Test")
		upTo := strings.Split(source, "\n")[:number]
		if !hasTests || endsInExample(upTo) {
			t.Log(found[0])
			broken = append(broken, fmt.Sprintf("example %s:%d: %s", file, number, strings.TrimSpace(upTo[number-1])))
		}
	}
	return broken
}

// endsInExample reports whether the last function in some lines of Go is an Example. The tests that
// share a file with an Example cannot compile, because their helpers are in other files.
func endsInExample(lines []string) bool {
	for _, line := range slices.Backward(lines) {
		if strings.HasPrefix(line, "func ") {
			return strings.HasPrefix(line, "func Example")
		}
	}
	return false
}

// examples returns the files of the example programs, and those with Example functions.
func (tr tree) examples(t *testing.T) (files []string) {
	t.Helper()
	for _, file := range tr.goFiles(t) {
		isTest := strings.HasSuffix(file, "_test.go")
		isProgram := !isTest && exampleProgram.MatchString(file)
		hasFunctions := isTest && strings.Contains(tr.read(t, file), "\nfunc Example")
		if isProgram || hasFunctions {
			files = append(files, file)
		}
	}
	require.NotEmpty(t, files, tr.name)
	return files
}
