// Package commandline writes commands of cmd/ladder into messages for people, and parses and
// formats durations and times as that command does.
package commandline

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
)

// Complete adds the flags that select ladder l to each `ladder ...` in a text. It leaves out flags
// with default values.
func Complete(text string, l *ladder.Ladder) string {
	return strings.ReplaceAll(text, "`ladder ", "`ladder "+flags(l))
}

// For returns a command with arguments that a shell takes literally. verb can include flags.
func For(verb string, arguments ...string) string {
	words := []string{"ladder", verb}
	if slices.ContainsFunc(arguments, func(word string) bool { return strings.HasPrefix(word, "-") }) {
		words = append(words, "--")
	}
	for _, word := range arguments {
		words = append(words, cmp.Or(quoted(word), "''"))
	}
	return "`" + strings.Join(words, " ") + "`"
}

// flags returns the flags that select a ladder, each followed by a space.
func flags(l *ladder.Ladder) string {
	var b strings.Builder
	add := func(name string, value, usual any) {
		if value != usual {
			fmt.Fprintf(&b, "--%s %v ", name, value)
		}
	}
	c := l.Config()
	add("format", c.Format, ladder.FormatLadder)
	add("queue-type", c.QueueType, ladder.Quorum)
	if c.Format != ladder.FormatLadder {
		add("name", quoted(c.Name), "")
		return b.String() // the unit and levels of other formats are fixed
	}
	add("name", quoted(c.Name), ladder.DefaultName)
	add("unit", c.Unit, ladder.DefaultUnit)
	add("levels", c.Levels, ladder.DefaultLevels)
	return b.String()
}

// Migrate returns the command that replaces a ladder with another of the same name. [Complete] adds
// the flags of the new ladder. ok is false if that has the shorter horizon.
func Migrate(from, to *ladder.Ladder) (command string, ok bool) {
	c := from.Config()
	command = fmt.Sprintf("ladder migrate --from-levels %d", c.Levels)
	if c.Unit != to.Config().Unit {
		command += " --from-unit " + c.Unit.String()
	}
	if c.QueueType != to.Config().QueueType {
		command += " --from-queue-type " + string(c.QueueType)
	}
	return "`" + command + "`", from.Horizon() <= to.Horizon()
}

// Quote quotes an argument for a POSIX shell.
func Quote(argument string) string { return "'" + strings.ReplaceAll(argument, "'", `'\''`) + "'" }

// quoted quotes a name only if a shell needs that.
func quoted(name string) string {
	special := func(r rune) bool {
		return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') && !strings.ContainsRune("-_./:", r)
	}
	if strings.ContainsFunc(name, special) {
		return Quote(name)
	}
	return name
}
