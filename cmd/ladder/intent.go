package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/user"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops"
)

// The journal is a stream that also serves as an audit log. This file supplies who ran a command,
// on which messages or timers, and why.

// noteFlag adds an optional --note to commands that are recorded in the journal. The drop commands
// define their own --note, which is required.
type noteFlag struct {
	Note string `help:"Why you do this, for the journal, which keeps the first 1 KiB." placeholder:"TEXT"`
}

// An invocation holds what this process needs to record its actions in the journal.
type invocation struct {
	warnings io.Writer
	// defaultNote stands in for --note when an action is a side effect of a command. For example,
	// "ladder migrate" pauses a queue in the new ladder if the queue was paused in the old one.
	defaultNote string
	// hasURL is true if the user has set --url.
	hasURL bool
	// unknownZone describes an invalid TZ, or is empty.
	unknownZone string
}

func newInvocation(parsed *kong.Context, warnings io.Writer) invocation {
	o := invocation{warnings: warnings, hasURL: hasURL(parsed)}
	if name := parsed.Selected().Name; slices.Contains([]string{"declare", "bind", "migrate"}, name) {
		o.defaultNote = "part of ladder " + name
	}
	return o
}

// intent returns what the journal records about an action: who took it, on what, and why. The
// filter argument describes the affected messages or timers in words.
func (f *ladderFlags) intent(filter, note string) ops.Intent {
	return ops.Intent{By: f.operatorName(), Filter: filter, Note: cmp.Or(note, f.invocation.defaultNote), Unnoted: f.warnNotRecorded}
}

// operatorName returns the name of the person or the job that runs the command.
func (f *ladderFlags) operatorName() string {
	if name := cmp.Or(strings.TrimSpace(f.Operator), os.Getenv("SUDO_USER")); name != "" {
		return name
	}
	if current, err := user.Current(); err == nil {
		return current.Username
	}
	return fmt.Sprintf("user %d", os.Getuid()) // in a container, the user may lack a name
}

// warnNotRecorded warns that an action could not be recorded in the journal.
func (f *ladderFlags) warnNotRecorded(err error) {
	text := commandline.WithoutPrefixes(f.withSuggestedCommand(err).Error())
	fmt.Fprintln(f.invocation.warnings, "ladder: warning:", redactPasswords(text, false))
}

// describeForJournal describes the selected messages. Unlike String, it lists their IDs. The first
// argument, such as "all messages", begins the text. The details, such as a rate limit, end it.
func (f filter) describeForJournal(messages string, details ...string) string {
	const maxIDBytes = 600 // the journal keeps only 1 KiB of the whole text
	var ids strings.Builder
	for i, id := range sortedKeys(f.ids) {
		if i > 0 && ids.Len()+len(id) > maxIDBytes {
			fmt.Fprintf(&ids, " and %d more", len(f.ids)-i)
			break
		}
		fmt.Fprintf(&ids, ", %q", id)
	}
	switch list := strings.TrimPrefix(ids.String(), ", "); {
	case len(f.ids) == 1:
		messages += " with the identifier " + list
	case len(f.ids) > 1:
		messages += " with the identifiers " + list
	}
	messages += filter{conditions: f.conditions}.String()
	return strings.Join(append([]string{messages}, details...), ", ")
}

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
	setsURL := func(p *kong.Path) bool { return isURL(p.Flag) }
	return slices.ContainsFunc(parsed.Flags(), inEnvironment) || slices.ContainsFunc(parsed.Path, setsURL)
}

// recordTimersAction records an action in the journal if the action has changed anything. It
// connects only if --url or --journal is set, because the commands for timers must work without a
// broker. If recording fails, it prints a warning.
func (f *ladderFlags) recordTimersAction(ctx context.Context, action timersAction) {
	namesBroker := f.invocation.hasURL && len(f.URL) > 0
	mayConnect := f.Journal || namesBroker
	if action.count == 0 || !mayConnect {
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

// detectJournal asks the broker whether the ladder has a journal, for when --journal is not set. An
// unreachable broker causes a warning, because the user would otherwise not notice that the action
// went unrecorded.
func (f *ladderFlags) detectJournal(ctx context.Context, o *ops.Operator) bool {
	const timeout = 5 * time.Second // package ops uses the same timeout for this check
	ctx, cancel := deadline.Within(deadline.Detach(ctx), timeout)
	defer cancel()
	exists, err := o.HasJournal(ctx)
	if exitCode(err) == exitUnreachable {
		f.warnNotRecorded(fmt.Errorf("if the ladder has a journal, the change was not noted there: %s", f.describeError(err)))
	}
	return exists
}
