package testserver

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
)

// quick has the names of the top-level tests that have called [Quick].
var quick sync.Map

// skipped has the reason for which each top-level test was skipped, as an error.
var skipped sync.Map

var errSlow = errors.New("slow; use `make test-all`, name it with -run, or set LADDER_TESTS=all")

// Quick exempts a test and its subtests from [Slow].
func Quick(tb testing.TB) {
	tb.Helper()
	quick.Store(topLevel(tb.Name()), true)
}

// Slow skips a test, unless LADDER_TESTS is "all" or the tests were chosen with -run.
func Slow(tb testing.TB) {
	tb.Helper()
	which := os.Getenv("LADDER_TESTS")
	if which != "" && which != "all" {
		tb.Fatalf("LADDER_TESTS is %q; use all, or leave it empty for the quick tests", which)
	}
	_, isQuick := quick.Load(topLevel(tb.Name()))
	_, isBenchmark := tb.(*testing.B)
	if which == "" && !isQuick && !isBenchmark && flag.Lookup("test.run").Value.String() == "" {
		skip(tb, errSlow)
	}
}

// Attribute is the key with which [Needed] marks a failed test in the output of go test -json.
const Attribute = "needs-server"

// Needed is like [Slow], and also lets CI repeat the test if it fails. Each function that gives a
// test a server calls it, so a new test does not lengthen `make test` by accident.
func Needed(tb testing.TB) {
	tb.Helper()
	Slow(tb)
	tb.Cleanup(func() {
		if tb.Failed() {
			tb.Attr(Attribute, "true")
		}
	})
}

// GiveUp ends a test that has no server. If err wraps [ErrUnavailable], it skips the test, unless
// CI is set. Otherwise the test fails.
func GiveUp(tb testing.TB, err error) {
	tb.Helper()
	if ci := os.Getenv("CI"); errors.Is(err, ErrUnavailable) && (ci == "" || ci == "false") {
		skip(tb, err)
	}
	tb.Fatal(err)
}

func skip(tb testing.TB, reason error) {
	tb.Helper()
	skipped.Store(topLevel(tb.Name()), reason)
	tb.Skip(reason)
}

func topLevel(test string) string {
	name, _, _ := strings.Cut(test, "/")
	return name
}

// ReportSkips prints how many tests of a package [Slow] and [GiveUp] have skipped, and why.
func ReportSkips(pkg string) {
	slow, unavailable := 0, map[string]int{}
	for _, value := range skipped.Range {
		if reason, _ := value.(error); errors.Is(reason, errSlow) {
			slow++
		} else {
			advice, _, _ := strings.Cut(reason.Error(), "\n")
			unavailable[advice]++
		}
	}
	if slow > 0 {
		fmt.Fprintf(os.Stderr, "%s: skipped %d of its tests as slow; `make test-all` runs them\n", pkg, slow)
	}
	for advice, n := range unavailable {
		warn(fmt.Sprintf("%s: SKIPPED %d of its tests: %s\n", pkg, n, advice))
	}
}

// warn prints a line that the user must see. `go test ./...` hides the output of a package that
// passes, so the line goes to the standard error of the go command, or else to the terminal.
func warn(line string) {
	parent := fmt.Sprintf("/proc/%d/fd/", os.Getppid()) // only on Linux
	paths := []string{parent + "2", "/dev/tty"}
	if isOneFile(parent+"1", parent+"2") { // the go command would write over the line
		paths = paths[1:]
	}
	for _, path := range paths {
		if file, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0); err == nil { //nolint:gosec // no path comes from outside
			_, err := file.WriteString(line)
			if errors.Join(err, file.Close()) == nil {
				return
			}
		}
	}
	fmt.Fprint(os.Stderr, line)
}

// isOneFile reports whether two paths lead to the same regular file.
func isOneFile(a, b string) bool {
	first, errA := os.Stat(a)
	second, errB := os.Stat(b)
	return errA == nil && errB == nil && first.Mode().IsRegular() && os.SameFile(first, second)
}
