package main

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"os/user"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops"
)

// This file says who acts and why, for the journal.

// noteFlag is the flag of commands whose action the journal notes. A drop has its own, which is required.
type noteFlag struct {
	Note string `help:"Why you do this, for the journal, which keeps the first 1 KiB." placeholder:"TEXT"`
}

// An invocation is what the actions of one command line have in common.
type invocation struct {
	warnings io.Writer
	// defaultNote explains the actions of a command that has another purpose.
	defaultNote string
	// hasURL is false if --url has its default.
	hasURL bool
}

func newInvocation(parsed *kong.Context, warnings io.Writer) invocation {
	o := invocation{warnings: warnings, hasURL: hasURL(parsed)}
	if name := parsed.Selected().Name; slices.Contains([]string{"declare", "bind", "migrate"}, name) {
		o.defaultNote = "part of ladder " + name
	}
	return o
}

// intent returns the intent of an action. filter says in words what the action is about.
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
	return fmt.Sprintf("user %d", os.Getuid()) // a container's user can have no name
}

// warnNotRecorded warns that the journal lacks an action.
func (f *ladderFlags) warnNotRecorded(err error) {
	text := commandline.WithoutPrefixes(f.withSuggestedCommand(err).Error())
	fmt.Fprintln(f.invocation.warnings, "ladder: warning:", redactPasswords(text, false))
}

// describeForJournal describes the selected messages. Unlike String, it names their identifiers. how says
// what else the command line asks for.
func (f filter) describeForJournal(messages string, details ...string) string {
	const maxIDBytes = 600 // bytes for identifiers, because the journal keeps 1 KiB of the whole text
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
