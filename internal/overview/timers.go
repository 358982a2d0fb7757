package overview

import (
	"time"

	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

// The codes of [TimerProblems].
const (
	TimersOverdue    ops.Code = "timers-overdue"
	TimersUnsendable ops.Code = "timers-unsendable"
	SchedulesPaused  ops.Code = "schedules-paused"
	SchedulesBlocked ops.Code = "schedules-blocked"
)

// TimerProblems judges the fields of a timer.Status.
func TimerProblems(overdue time.Duration, unsendable, paused int64, schedulesBlocked bool) (all []ops.Finding) {
	add := func(severity ops.Severity, code ops.Code, problem, remedy string) {
		all = append(all, ops.Finding{
			Severity: severity,
			Code:     code,
			Object:   "timers and schedules",
			Problem:  problem,
			Remedy:   remedy,
		})
	}
	if schedulesBlocked {
		add(ops.Error, SchedulesBlocked, "No schedule runs until Migrate has upgraded the timer tables.", "Call `Migrate` of package timer as the owner of the tables.")
	}
	if overdue > time.Minute {
		add(ops.Error, TimersOverdue, "A timer or schedule is overdue by "+commandline.InWords(overdue.Round(time.Second))+".", "Check that a relay is running, and read its log.")
	}
	if unsendable > 0 {
		add(ops.Error, TimersUnsendable, "Relays have given up on "+humanize.Count(int(unsendable), "unsendable timer")+".", "Remove the cause, then resend.")
	}
	if paused > 0 {
		add(ops.Warning, SchedulesPaused, humanize.Count(int(paused), "paused schedule")+" missed a run.", "Resume the schedules that should run.")
	}
	return all
}

// MissesDeadline reports whether a timer's message is too old when it is due. A zero deadline is none.
func MissesDeadline(due, deadline time.Time) bool {
	return !deadline.IsZero() && !due.Before(deadline)
}
