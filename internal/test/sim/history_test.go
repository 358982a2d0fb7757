package sim_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// recentSteps is how many steps before the first failure a report shows in full.
const recentSteps = 40

// eventPrefix begins the steps in which a scenario disturbs the programs.
const eventPrefix = "EVENT: "

var messageName = regexp.MustCompile(`\bm\d{3}\b`)

// A history records the steps and the failures of one run.
type history struct {
	began    time.Time
	steps    []step
	failures []int // indexes of steps
}

// A step is formatted only for a report, so the text of its arguments must not change.
type step struct {
	at     time.Duration
	format string
	args   []any
}

func (s step) text() string { return fmt.Sprintf(s.format, s.args...) }

func (h *history) addf(format string, args ...any) {
	h.steps = append(h.steps, step{time.Since(h.began), format, args})
}

// failf records a failure, unless there is one with the same format.
func (h *history) failf(format string, args ...any) {
	if !slices.ContainsFunc(h.failures, func(i int) bool { return h.steps[i].format == format }) {
		h.failures = append(h.failures, len(h.steps))
		h.addf(format, args...)
	}
}

// failureText returns a line for each failure.
func (h *history) failureText() string {
	var text strings.Builder
	for _, i := range h.failures {
		fmt.Fprintln(&text, h.steps[i].text())
	}
	return text.String()
}

// excerpt returns the steps that led to the first failure: the scenario's events, the steps of the
// message that the failure names, and the most recent ones.
func (h *history) excerpt() string {
	failure := h.failures[0]
	name := messageName.FindString(h.steps[failure].text())
	return h.format(func(i int, text string) bool {
		related := strings.HasPrefix(text, eventPrefix) || name != "" && strings.Contains(text, name)
		return i <= failure && (related || i >= failure-recentSteps)
	})
}

func (h *history) String() string { return h.format(func(int, string) bool { return true }) }

func (h *history) format(include func(i int, text string) bool) string {
	var lines strings.Builder
	for i, s := range h.steps {
		if text := s.text(); include(i, text) {
			fmt.Fprintf(&lines, "%9.3fs  %s\n", s.at.Seconds(), text)
		}
	}
	return lines.String()
}

func TestExcerptFollowsTheMessageThatFailed(t *testing.T) {
	t.Parallel()
	h := history{began: time.Now()}
	h.addf("m001 is published")
	h.addf("m002 is published")
	h.addf(eventPrefix + "restart")
	for range recentSteps {
		h.addf("m003 is nacked")
	}
	h.failf("%s is missing", "m001")
	h.failf("%s is missing", "m002")

	assert.Equal(t, "m001 is missing\n", h.failureText())
	for _, want := range []string{"m001 is published", "restart", "m003 is nacked", "m001 is missing"} {
		assert.Contains(t, h.excerpt(), want)
	}
	assert.NotContains(t, h.excerpt(), "m002")
}
