package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/alecthomas/kong"

	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/ops"
)

// A timersAction is a change to timers or schedules, for the journal.
type timersAction struct {
	kind         ops.ActionKind // such as "cancel timers" or "pause schedule"
	filter, note string
	count        int
}

// hasURL reports whether the command line, the environment or the file has set --url.
func hasURL(parsed *kong.Context) bool {
	isURL := func(flag *kong.Flag) bool { return flag != nil && flag.Name == "url" }
	inEnvironment := func(flag *kong.Flag) bool {
		return isURL(flag) && slices.ContainsFunc(flag.Envs, func(name string) bool { return os.Getenv(name) != "" })
	}
	return slices.ContainsFunc(parsed.Flags(), inEnvironment) || slices.ContainsFunc(parsed.Path, func(p *kong.Path) bool { return isURL(p.Flag) })
}

// recordTimersAction records an action in the journal, unless it has changed nothing. The commands
// for timers work without a broker, so it connects only if --url or --journal is set. A failure is
// only a warning.
func (f *ladderFlags) recordTimersAction(ctx context.Context, action timersAction) {
	namesBroker := f.invocation.hasURL && len(f.URL) > 0
	if action.count == 0 || !f.Journal && !namesBroker {
		return
	}
	o, _, err := f.operator()
	if err != nil {
		f.warnNotRecorded(fmt.Errorf("the change was not noted in the journal: %w", err))
		return
	}
	defer o.Close()
	if f.Journal || f.detectJournal(ctx, o) {
		o.With(f.intent(action.filter, action.note)).NoteAction(ctx, action.kind, action.count)
	}
}

// detectJournal asks the broker whether the ladder has a journal, for use without --journal. It
// warns if the broker is unreachable, because the commands for timers would not show that
// otherwise.
func (f *ladderFlags) detectJournal(ctx context.Context, o *ops.Operator) bool {
	const timeout = 5 * time.Second // the same as package ops allows for this check
	ctx, cancel := deadline.Within(deadline.Detach(ctx), timeout)
	defer cancel()
	exists, err := o.HasJournal(ctx)
	if exitCode(err) == exitUnreachable {
		f.warnNotRecorded(fmt.Errorf("if the ladder has a journal, the change was not noted there: %s", f.describeError(err)))
	}
	return exists
}
