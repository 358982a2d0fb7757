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

// An occasion is what the actions of one command line have in common.
type occasion struct {
	warnings io.Writer
	// note explains the actions of a command that has another purpose.
	note string
	// hasURL is false if --url has its default.
	hasURL bool
}

func newOccasion(parsed *kong.Context, warnings io.Writer) occasion {
	o := occasion{warnings: warnings, hasURL: hasURL(parsed)}
	if name := parsed.Selected().Name; slices.Contains([]string{"declare", "bind", "migrate"}, name) {
		o.note = "part of ladder " + name
	}
	return o
}

// intent returns the intent of an action. filter says in words what the action is about.
func (f *ladderFlags) intent(filter, note string) ops.Intent {
	return ops.Intent{By: f.by(), Filter: filter, Note: cmp.Or(note, f.occasion.note), Unnoted: f.warnUnnoted}
}

// by returns the name of the person or the job that runs the command.
func (f *ladderFlags) by() string {
	if name := cmp.Or(strings.TrimSpace(f.Operator), os.Getenv("SUDO_USER")); name != "" {
		return name
	}
	if current, err := user.Current(); err == nil {
		return current.Username
	}
	return fmt.Sprintf("user %d", os.Getuid()) // a container's user can have no name
}

// warnUnnoted warns that the journal lacks an action.
func (f *ladderFlags) warnUnnoted(err error) {
	text := commandline.WithoutPrefixes(f.withCommand(err).Error())
	fmt.Fprintln(f.occasion.warnings, "ladder: warning:", withoutPasswords(text, false))
}

// inJournal describes the selected messages. Unlike String, it names their identifiers. how says
// what else the command line asks for.
func (f filter) inJournal(messages string, how ...string) string {
	const room = 600 // bytes for identifiers, because the journal keeps 1 KiB of the whole text
	var ids strings.Builder
	for i, id := range sortedKeys(f.ids) {
		if i > 0 && ids.Len()+len(id) > room {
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
	messages += filter{parts: f.parts}.String()
	return strings.Join(append([]string{messages}, how...), ", ")
}
