// Package commandline formats the `ladder ...` commands that errors and reports suggest. It also
// parses and formats durations and times as cmd/ladder does.
package commandline

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/suggest"
)

// Pattern is a regular expression for a command between backticks in a text. A backtick does not
// end the command if it is inside a single-quoted argument, or if a letter follows it.
const Pattern = "\\B`(?:ladder|rabbitmq[a-z-]+) (?:'[^']*'|\\\\'|[^`'\\\\])*(?:`\\B|$)"

var (
	commandPattern  = regexp.MustCompile(Pattern)
	commandOrPrefix = regexp.MustCompile(`(` + Pattern + `)|ladder: `)
)

// WithoutPrefixes removes each error prefix "ladder: " from a text, except inside quoted commands.
func WithoutPrefixes(text string) string { return commandOrPrefix.ReplaceAllString(text, "$1") }

// Complete adds the flags that select the given ladder to each `ladder ...` command in a text.
func Complete(text string, l *ladder.Ladder) string { return addFlags(text, Flags(l)) }

// CompleteExplicitly is like [Complete], but also adds the name, size and queue type if they are
// the defaults. Use it for another ladder than the one that the user's environment may describe.
func CompleteExplicitly(text string, l *ladder.Ladder) string {
	flags := Flags(l)
	c := l.Config()
	if c.Format != ladder.FormatLadder {
		return addFlags(text, flags) // another --format discards the environment's values
	}
	add := func(flag string, isOmitted bool) {
		if isOmitted {
			flags += flag + " "
		}
	}
	add("--name "+c.Name, c.Name == ladder.DefaultName)
	add("--unit "+c.Unit.String(), c.Unit == ladder.DefaultUnit)
	add(fmt.Sprint("--levels ", c.Levels), c.Levels == ladder.DefaultLevels)
	add("--queue-type "+string(c.QueueType), c.QueueType == ladder.Quorum)
	return addFlags(text, flags)
}

func addFlags(text, flags string) string {
	return commandPattern.ReplaceAllStringFunc(text, func(command string) string {
		if rest, ok := strings.CutPrefix(command, "`ladder "); ok {
			return "`ladder " + flags + rest
		}
		return command
	})
}

// Flags returns the non-default flags that select a ladder, each followed by a space.
func Flags(l *ladder.Ladder) string { return inside.Of(l).CommandFlags(l) }

// For returns `ladder verb arguments...` with shell-quoted arguments. The verb can include flags.
func For(verb string, arguments ...string) string {
	return "`" + suggest.Program{}.Command(verb, arguments...) + "`"
}

// Migrate returns the command that replaces a ladder with another. The command describes only the
// old ladder; call [Complete] to add the flags of the new ladder. ok is false if the new ladder has
// a shorter maximum delay.
func Migrate(from, to *ladder.Ladder) (command string, ok bool) {
	c := from.Config()
	command = fmt.Sprintf("ladder migrate --from-levels %d", c.Levels)
	if c.Name != to.Config().Name {
		command += " " + suggest.Flag("--from-name", c.Name)
	}
	if c.Unit != to.Config().Unit {
		command += " --from-unit " + c.Unit.String()
	}
	if c.QueueType != to.Config().QueueType {
		command += " --from-queue-type " + string(c.QueueType)
	}
	return "`" + command + "`", from.Horizon() <= to.Horizon()
}
