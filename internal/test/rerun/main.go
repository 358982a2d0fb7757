// Command rerun runs go test for CI, and repeats the failures that a starved server can cause:
//
//	go run ./internal/test/rerun EVENTS 'PACKAGE ...' [FLAG ...]
//
// A failed test runs once more on its own if it has called [testserver.Needed]. Any other failure
// is final, and so are a crash, a data race, a lost or early message, and a failure after a
// package's last test. The file EVENTS gets the whole output of go test -json.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// maxReruns is the largest number of failures that can be put down to chance.
const maxReruns = 10

func main() {
	if len(os.Args) < 3 {
		fmt.Fprintln(os.Stderr, "usage: rerun EVENTS 'PACKAGE ...' [FLAG ...]")
		os.Exit(2)
	}
	events, err := os.Create(os.Args[1]) //nolint:gosec // the caller chooses the file
	if err == nil {
		r := runner{flags: os.Args[3:], out: os.Stdout, events: events}
		err = errors.Join(r.run(context.Background(), strings.Fields(os.Args[2])), events.Close())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "rerun:", err)
		os.Exit(1)
	}
}

type runner struct {
	flags       []string // for go test
	out, events io.Writer
}

func (r runner) run(ctx context.Context, packages []string) error {
	first, err := r.goTest(ctx, packages)
	if err != nil {
		return err
	}
	failures := first.failedTests()
	if len(failures) > maxReruns {
		return fmt.Errorf("%d tests have failed, which is too many to repeat", len(failures))
	}
	for _, test := range first.results {
		// Repeat whole tests, because a subtest's failure can hide that of its parent or a sibling.
		if test.outcome != failed || test.Test == "" || strings.Contains(test.Test, "/") {
			continue
		}
		fmt.Fprintln(r.out, "=== Repeating", test.testID)
		second, err := r.goTest(ctx, []string{test.Package}, "-run=^"+test.Test+"$")
		if err != nil {
			return err
		}
		if second.of(test.testID).outcome != passed {
			return fmt.Errorf("%s has not passed at the second attempt either", test.testID)
		}
	}
	return nil
}

// goTest runs go test once. It returns an error for each failure that is final.
func (r runner) goTest(ctx context.Context, packages []string, flags ...string) (*report, error) {
	args := slices.Concat([]string{"test", "-json"}, packages, r.flags, flags)
	cmd := exec.CommandContext(ctx, "go", args...) //nolint:gosec // the caller chooses the tests
	cmd.Stderr = os.Stderr
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	found, readErr := readReport(io.TeeReader(stdout, r.events), r.out)
	_, _ = io.Copy(r.out, stdout) // after a read error, go test must not block
	err = cmd.Wait()
	if cmd.ProcessState.ExitCode() == 1 && len(found.failedTests()) > 0 {
		err = nil // the report explains the exit code
	}
	found.print(r.out)
	return found, errors.Join(found.finalFailures(), readErr, err)
}
