package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testserver"
)

// The outcomes of tests and packages are actions of go test -json, except for unfinished.
const (
	unfinished = ""
	passed     = "pass"
	failed     = "fail"
	skipped    = "skip"
)

var (
	// verdictPattern matches the line that a test binary prints after its last test.
	verdictPattern = regexp.MustCompile(`(?m)^(PASS|FAIL)$`)
	// lateFailurePattern matches what can go wrong after that line.
	lateFailurePattern = regexp.MustCompile(`(?m)^(panic: |fatal error: |signal: |exit status ([2-9]|\d\d)|brokertest: cleaning up)`)
)

// A testID names a test, or a package if Test is empty.
type testID struct{ Package, Test string }

func (id testID) String() string { return strings.TrimSpace(id.Package + " " + id.Test) }

// contains reports whether other is one of the tests or subtests below id.
func (id testID) contains(other testID) bool {
	return id != other && id.Package == other.Package && (id.Test == "" || strings.HasPrefix(other.Test, id.Test+"/"))
}

type result struct {
	testID
	outcome     string
	output      strings.Builder
	needsServer bool
}

// A report has the results of one go test.
type report struct {
	results []*result // in the order of their starts
	byID    map[testID]*result
}

// readReport reads the output of go test -json. It prints build errors and each package's outcome.
func readReport(events io.Reader, out io.Writer) (*report, error) {
	r := &report{byID: map[testID]*result{}}
	for decoder := json.NewDecoder(events); ; {
		var event struct {
			testID
			Action, Output, Key string
			Elapsed             float64
		}
		if err := decoder.Decode(&event); errors.Is(err, io.EOF) {
			return r, nil
		} else if err != nil {
			return r, fmt.Errorf("reading the output of go test: %w", err)
		}
		if event.Package == "" {
			fmt.Fprint(out, event.Output)
			continue
		}
		test := r.of(event.testID)
		test.output.WriteString(event.Output)
		test.needsServer = test.needsServer || event.Key == testserver.Attribute
		if slices.Contains([]string{passed, failed, skipped}, event.Action) && test.outcome != failed {
			test.outcome = event.Action
			if test.Test == "" {
				fmt.Fprintf(out, "%s  %s (%.1f s)\n", test.outcome, test.Package, event.Elapsed)
			}
		}
	}
}

// of returns the result of a test, and adds it if it is new.
func (r *report) of(id testID) *result {
	if r.byID[id] == nil {
		r.byID[id] = &result{testID: id}
		r.results = append(r.results, r.byID[id])
	}
	return r.byID[id]
}

// failedItself reports whether a test or package has failed although nothing below it has.
func (r *report) failedItself(test *result) bool {
	return test.outcome == failed && !slices.ContainsFunc(r.results, func(other *result) bool {
		return other.outcome == failed && test.contains(other.testID)
	})
}

func (r *report) failedTests() []*result {
	return slices.DeleteFunc(slices.Clone(r.results), func(test *result) bool { return test.Test == "" || !r.failedItself(test) })
}

// hasServer reports whether a test or one of its parents has asked for a server.
func (r *report) hasServer(test *result) bool {
	return test.needsServer || slices.ContainsFunc(r.results, func(parent *result) bool {
		return parent.needsServer && parent.contains(test.testID)
	})
}

func (r *report) finalFailures() (err error) {
	for _, test := range r.results {
		if reason := r.finalFailure(test); reason != "" {
			err = errors.Join(err, fmt.Errorf("%s %s", test.testID, reason))
		}
	}
	return err
}

// finalFailure returns the reason why a test or package fails the run, or "" if it does not.
func (r *report) finalFailure(test *result) string {
	output, isPackage := test.output.String(), test.Test == ""
	switch {
	case strings.Contains(output, brokertest.LostOrEarly):
		return "has a lost or early message"
	case strings.Contains(output, "WARNING: DATA RACE"):
		return "has a data race"
	case test.outcome == skipped:
		return ""
	case isPackage && (test.outcome == unfinished || !verdictPattern.MatchString(output)):
		return "has crashed, or does not build"
	case isPackage && (r.failedItself(test) || lateFailurePattern.MatchString(output)):
		return "has failed after its last test"
	case r.failedItself(test) && !r.hasServer(test):
		return "has failed, and needs no server"
	}
	return ""
}

// print shows the skipped tests and all failures. At its end, .ci/run repeats the lines from
// "=== Failed" to "DONE".
func (r *report) print(out io.Writer) {
	var failures strings.Builder
	counts := map[string]int{}
	for _, test := range r.results {
		if test.Test != "" {
			counts[test.outcome]++
		}
		if test.outcome == failed || test.outcome == unfinished || r.finalFailure(test) != "" {
			failures.WriteString(test.output.String())
		} else if test.outcome == skipped {
			fmt.Fprint(out, test.output.String())
		}
	}
	if failures.Len() > 0 {
		fmt.Fprint(out, "=== Failed\n", failures.String())
	}
	fmt.Fprintf(out, "DONE: %d passed, %d skipped, %d failed, %d unfinished\n", counts[passed], counts[skipped], counts[failed], counts[unfinished])
}
