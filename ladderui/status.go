package ladderui

import (
	"context"
	"errors"
	"time"

	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops"
	"github.com/rabbitladder/ladder/timer"
)

// optionalDataTimeout limits the wait for data that a page can do without. For example, an
// unresponsive database must not hold up the findings about the broker.
const optionalDataTimeout = 3 * time.Second

// databaseTimeout limits a GET request for a page of timers or schedules.
const databaseTimeout = 30 * time.Second

var errDatabaseTimeout = errors.New("the database has not answered within 30 seconds: check it, or narrow the search")

// startTimerCheck looks for problems with timers and schedules in a goroutine. Receive from the
// channel once to get the findings.
func (h *handler) startTimerCheck(ctx context.Context) <-chan []finding {
	found := make(chan []finding, 1)
	if h.Timers == nil {
		close(found)
		return found
	}
	go func() {
		ctx, cancel := context.WithTimeout(ctx, optionalDataTimeout)
		defer cancel()
		found <- timerFindings(h.Timers.Status(ctx, h.Database))
	}()
	return found
}

func timerFindings(status timer.Status, err error) (all []finding) {
	add := func(severity ops.Severity, code ops.Code, problem, remedy string, see ...link) {
		all = append(all, finding{Finding: ops.Finding{Severity: severity, Code: code, Object: "timers and schedules", Problem: problem, Remedy: remedy}, SeeAlso: see})
	}
	if err != nil {
		add(ops.Warning, "timers-unseen", "Timers could not be checked: "+errorText(err), "Check the database.", link{"timers", "Show timers"})
		return all
	}
	stopped := link{"schedules?stopped=1", "Show paused and overdue schedules"}
	if status.Overdue > time.Minute {
		add(ops.Error, "timers-overdue", "A timer or schedule is overdue by "+commandline.InWords(status.Overdue.Round(time.Second))+".",
			"Check that a relay is running, and read its log.", stopped)
	}
	if status.Unsendable > 0 {
		add(ops.Error, "timers-unsendable", "Relays have given up on "+pluralize(int(status.Unsendable), "unsendable timer")+".",
			"Remove the cause, then resend.", link{"timers?unsendable=1", "Show unsendable timers"})
	}
	if status.Paused > 0 {
		add(ops.Warning, "schedules-paused", pluralize(int(status.Paused), "paused schedule")+" missed a run.",
			"Resume the schedules that should run.", stopped)
	}
	if status.SchedulesUnseen {
		add(ops.Warning, "schedules-unseen", "Schedules could not be checked: the database user may not read them.",
			"Grant it `SELECT` on the table `recurring` in the schema of the timers.")
	}
	return all
}
