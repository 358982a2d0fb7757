package main

import (
	"context"
	"fmt"

	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops"
	"github.com/rabbitladder/ladder/timer"
)

// scheduleArguments name a schedule, and say why it is changed.
type scheduleArguments struct {
	Destination string `arg:"" help:"The destination of the schedule."`
	Key         string `arg:"" help:"The key of the schedule."`
	noteFlag
}

func (a *scheduleArguments) name() string {
	return fmt.Sprintf("schedule %q for %s", a.Key, a.Destination)
}

// A scheduleChange is a method of Timers, such as PauseRepeat. It takes a destination and a key,
// and reports whether that schedule exists.
type scheduleChange func(*timer.Timers, context.Context, timer.DB, string, string) (bool, error)

func (a *scheduleArguments) apply(ctx context.Context, flags *ladderFlags, stdio streams, kind ops.ActionKind, change scheduleChange, done string) error {
	var found bool
	err := flags.changeTimers(ctx, func(ctx context.Context, timers *timer.Timers, db timer.DB) (err error) {
		found, err = change(timers, ctx, db, a.Destination, a.Key)
		return err
	})
	if err != nil {
		return err
	}
	if found {
		defer flags.recordTimersAction(ctx, timersAction{kind, "the " + a.name(), a.Note, 1})
	} else {
		done = fmt.Sprintf("There is no %s. %s lists the schedules.", a.name(), commandline.For("timers schedules"))
	}
	return timersOutcome{done, map[string]bool{"found": found}, !found}.print(flags, stdio)
}

type timersRunCommand struct {
	scheduleArguments
	Yes bool `help:"Skip the confirmation."`
}

func (timersRunCommand) Help() string {
	return `Sends one extra run, also for a paused schedule. The regular runs stay as they are. Exits with 1 if there is no such schedule.

The added run has an empty span, which is the period that a run stands for. A handler that processes the data of that period
therefore finds nothing to do.

Examples:
  ladder timers run reports digest:42`
}

func (c *timersRunCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	prompt := confirmPrompt{action: fmt.Sprintf("Send an extra run of the %s now", c.name()), answer: "run", skip: c.Yes}
	if err := prompt.askAboutTimers(ctx, flags, stdio); err != nil {
		return err
	}
	return c.apply(ctx, flags, stdio, "run schedule", (*timer.Timers).RunNow, "An extra run is due now, and a relay will send it. The regular runs stay as they are.")
}

type timersPauseCommand struct{ scheduleArguments }

func (timersPauseCommand) Help() string {
	return `The pause lasts until "ladder timers resume", even if a program calls Repeat. Runs that are already on their way still arrive.
Exits with 1 if there is no such schedule.

Examples:
  ladder timers pause reports digest:42`
}

func (c *timersPauseCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	return c.apply(ctx, flags, stdio, "pause schedule", (*timer.Timers).PauseRepeat, `The schedule is paused until "ladder timers resume". Runs that are already on their way still arrive.`)
}

type timersResumeCommand struct{ scheduleArguments }

const missedRunsHint = "If it has missed runs, one run comes at once for all of them, unless SkipLate drops it."

func (timersResumeCommand) Help() string {
	return `The schedule runs again. ` + missedRunsHint + `
Exits with 1 if there is no such schedule.

Examples:
  ladder timers resume reports digest:42`
}

func (c *timersResumeCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	return c.apply(ctx, flags, stdio, "resume schedule", (*timer.Timers).ResumeRepeat, "The schedule is active. "+missedRunsHint)
}

type timersEndCommand struct {
	scheduleArguments
	Yes bool `help:"Skip the confirmation."`
}

const recreatedHint = "A program that calls Repeat at its start creates it again."

func (timersEndCommand) Help() string {
	return `The schedule and its unsendable runs are deleted. ` + recreatedHint + `
Use "ladder timers pause" to stop such a schedule. Runs that are already on their way still arrive.
Exits with 1 if there is no such schedule.

Examples:
  ladder timers end reports digest:42`
}

func (c *timersEndCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	prompt := confirmPrompt{action: "Delete the " + c.name() + " and its unsendable runs", answer: "end", skip: c.Yes}
	if err := prompt.askAboutTimers(ctx, flags, stdio); err != nil {
		return err
	}
	return c.apply(ctx, flags, stdio, "end schedule", (*timer.Timers).EndRepeat, "The schedule and its unsendable runs are deleted. "+recreatedHint)
}
