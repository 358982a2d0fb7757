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
	kind         ops.ActionKind // the verb of the command, then "timers" or "schedule"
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

// recordTimersAction notes an action if it has changed something. The commands for timers need no broker, so
// it contacts one only if the flags name a broker or a journal. A failure is only a warning.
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

// detectJournal looks for a journal that the flags do not promise. It warns if the broker cannot be
// reached, because nothing else in these commands would show that.
func (f *ladderFlags) detectJournal(ctx context.Context, o *ops.Operator) bool {
	const timeout = 5 * time.Second // as long as an operator looks
	ctx, cancel := deadline.Within(deadline.Detach(ctx), timeout)
	defer cancel()
	exists, err := o.HasJournal(ctx)
	if exitCode(err) == exitUnreachable {
		f.warnNotRecorded(fmt.Errorf("if the ladder has a journal, the change was not noted there: %s", f.describeError(err)))
	}
	return exists
}
