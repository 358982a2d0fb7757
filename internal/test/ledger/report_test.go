package ledger

import (
	"fmt"
	"strings"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

// A problem is a kind of violation.
type problem string

// Problems on any machine.
const (
	lost            problem = brokertest.LostOrEarly + "lost"
	early           problem = brokertest.LostOrEarly + "early"
	multiplied      problem = "multiplied"
	changed         problem = "changed"
	stuck           problem = "stuck"
	late            problem = "late"
	levelNotEmpty   problem = "level not empty"
	stopIgnored     problem = "stop ignored"
	tooOld          problem = "too old"
	wrongAttempt    problem = "wrong attempt"
	wronglyFailed   problem = "wrongly failed"
	wrongHold       problem = "wrong hold"
	tooManyHandlers problem = "too many handlers"
	stepFailed      problem = "step failed"
)

// Problems that a loaded machine can cause. They count only with -timing.
const (
	unplannedFault problem = "unplanned fault"
	unhealthy      problem = "unhealthy"
	slowShutdown   problem = "slow shutdown"
	rateExceeded   problem = "rate exceeded"
	pauseIgnored   problem = "pause ignored"
	waitIgnored    problem = "UnavailableFor ignored"
	needlessReturn problem = "needless return"
	staleJournal   problem = "stale journal"
)

func (p problem) dependsOnTiming() bool {
	switch p {
	case unplannedFault, unhealthy, slowShutdown, rateExceeded, pauseIgnored, waitIgnored, needlessReturn, staleJournal:
		return true
	default:
		return false
	}
}

// A violation is one broken expectation.
type violation struct {
	problem problem
	id      string // of its message, if it has one
	text    string
}

// report describes the first violation of each problem. Unless timing is set, the problems that
// depend on it are only warnings.
func (a *account) report(timing bool) (failures, warnings []string) {
	var firsts []violation
	counts := map[problem]int{}
	for _, v := range a.violations {
		counts[v.problem]++
		if counts[v.problem] == 1 {
			firsts = append(firsts, v)
		}
	}
	for _, v := range firsts {
		summary := fmt.Sprintf("%s: %s (%d in all)", strings.TrimSpace(string(v.problem)+" "+v.id), v.text, counts[v.problem])
		if v.problem.dependsOnTiming() && !timing {
			warnings = append(warnings, summary)
			continue
		}
		failures = append(failures, fmt.Sprintf("%s\n%v\nrepeat with: %s\nhistory:\n%s", summary, a.scenario, repeatCommand(a.seed), a.historyOf(v.id)))
	}
	return failures, warnings
}
