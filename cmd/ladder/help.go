package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/rabbitladder/ladder/internal/suggest"
)

const helpHeader = `Usage: ladder <command> [flags]

Operate ladders: delayed messages, retries and timers on RabbitMQ.
`

const settingsHint = "Run `ladder help settings` for general flags, such as --url and -o json.\n"

const helpFooter = "Run `ladder help <command>` for a command's flags and examples.\n" + settingsHint +
	`Exit codes: 0 success, 1 problems found, 2 wrong usage, 3 the broker or the
database cannot be reached or --timeout is over, 4 any other error.
`

const settingsHelp = `Give each command the name, unit and levels that your programs use, or --format for a ladder of NServiceBus or Celery. You can
set these and the other general flags on the command line, in environment variables (LADDER_NAME for --name) or in a JSON file
(--config, or ladder.json in the working directory). The command line overrides variables, and variables override the file:

  {"url": ["amqp://user:password@host/vhost"],
   "management-url": "http://user:password@host:15672", "levels": 20}

To work without a configured management API, pass --management-url=. To change timers without the broker, pass --url=.

Keep passwords in the file or in variables. All users of a machine can see the arguments of a command.`

var helpOptions = kong.HelpOptions{Compact: true, FlagsLast: true, WrapUpperBound: 80, ValueFormatter: describeValue}

// describeValue returns the help of a flag or an argument, with its variables and aliases.
func describeValue(value *kong.Value) string {
	text := kong.DefaultHelpValueFormatter(value)
	if len(value.Tag.Aliases) > 0 {
		text += " Alias: --" + strings.Join(value.Tag.Aliases, ", --") + "."
	}
	return text
}

type helpCommand struct {
	Topic []string `arg:"" optional:"" help:"A command, such as \"failed list\", or \"settings\"."`
}

// BeforeReset prints the help and exits, before kong reads the settings, which may be invalid.
func (helpCommand) BeforeReset(parsed *kong.Context) error {
	topic := firstArgument[[]string](parsed)
	traced, err := kong.Trace(parsed.Kong, topic)
	switch {
	case err != nil:
	case slices.Equal(topic, []string{"settings"}):
		traced.Model.Help = settingsHelp
		// Without its commands, kong's help for the program has only the general flags.
		traced.Model.Children = nil
		options := helpOptions
		options.NoAppSummary = true
		fmt.Fprintln(traced.Stdout, "General flags, environment variables and ladder.json")
		err = kong.DefaultHelpPrinter(options, traced)
	case traced.Error != nil:
		printUsageError(escapingWriter{parsed.Stderr}, traced, traced.Error)
		parsed.Exit(exitUsage)
	default:
		err = printHelp(helpOptions, traced)
	}
	if err == nil {
		parsed.Exit(exitOK)
	}
	return err
}

// printHelp prints the help of the selected command, or the list of commands. It changes kong's
// model, so no command can run afterwards.
func printHelp(_ kong.HelpOptions, parsed *kong.Context) error {
	if parsed.Selected() == nil {
		printCommands(parsed.Stdout, parsed.Model.Children)
		return nil
	}
	for _, flag := range parsed.Model.Flags {
		flag.Hidden = true
	}
	parsed.Selected().Group = nil                       // kong would use the group as the heading of the subcommands
	err := kong.DefaultHelpPrinter(helpOptions, parsed) // for --help, kong passes options without our formatter
	fmt.Fprint(parsed.Stdout, "\n"+settingsHint)
	return err
}

// printCommands lists the commands by group. Commands without a group share the last line.
func printCommands(out io.Writer, commands []*kong.Node) {
	fmt.Fprint(out, helpHeader)
	var heading string
	var others []string
	for _, command := range commands {
		if command.Group == nil {
			others = append(others, command.Name)
			continue
		}
		if command.Group.Title != heading {
			heading = command.Group.Title
			fmt.Fprintf(out, "\n%s commands:\n", heading)
		}
		fmt.Fprintf(out, "  %-9s %s\n", command.Name, cmp.Or(command.Tag.Get("summary"), command.Help))
	}
	fmt.Fprintf(out, "\nCommands that only print, and need no broker:\n  %s\n\n%s", strings.Join(others, ", "), helpFooter)
}

// printUsageError prints an error in the command line, and says where to find help. If a command
// is missing, it lists the commands instead. parsed can be nil if err is a [kong.ParseError].
func printUsageError(out io.Writer, parsed *kong.Context, err error) {
	if failed, ok := errors.AsType[*kong.ParseError](err); ok && parsed == nil {
		parsed = failed.Context
	}
	command := cmp.Or(parsed.Selected(), parsed.Model.Node)
	if !command.Leaf() && parsed.Error == nil {
		parsed.Stdout = parsed.Stderr
		_ = printHelp(helpOptions, parsed) // an error could only be reported on the same stream
		return
	}
	text := shortenLongLines(redactPasswords(err.Error(), true))
	if rest, ok := strings.CutPrefix(text, "unexpected argument "); ok && !command.Leaf() {
		// Replace kong's own suggestion if we have one, because kong does not look at subcommands.
		typed, _, _ := strings.Cut(rest, ", did you mean ")
		if closest := closestCommands(command, typed); len(closest) > 0 {
			rest = typed + ", did you mean " + strings.Join(closest, " or ") + "?"
		}
		text = "unknown command " + rest
	}
	fmt.Fprintf(out, "ladder: %s\nTry `%s --help`.\n", text, command.FullPath())
	printKeyHint(out, command, parsed.Args)
	if len(command.Positional) == 0 {
		return
	}
	looksLikeOutputFlag := func(argument string) bool { return argument != "-o" && strings.HasPrefix(argument, "-o") }
	if strings.HasPrefix(text, "unknown flag ") || slices.ContainsFunc(parsed.Args, looksLikeOutputFlag) {
		fmt.Fprintln(out, `If an argument begins with "-", give all flags first, and put "--" before it.`)
	}
}

// printKeyHint explains a --key without --cert, which was probably meant to select messages.
func printKeyHint(out io.Writer, command *kong.Node, arguments []string) {
	if !containsFlag(arguments, "--key") || containsFlag(arguments, "--cert") {
		return
	}
	fmt.Fprintln(out, "--key names the file with the private key for TLS.")
	isForKey := func(flag *kong.Flag) bool { return flag.Name == "for-key" }
	if slices.ContainsFunc(command.Flags, isForKey) {
		fmt.Fprintln(out, "To select a customer key, use --for-key.")
	}
}

// containsFlag reports whether the user has typed a flag. kong can't tell, because it records no
// flags from the first invalid one on.
func containsFlag(arguments []string, flag string) bool {
	for _, argument := range arguments {
		if argument == "--" {
			break
		}
		if name, _, _ := strings.Cut(argument, "="); name == flag {
			return true
		}
	}
	return false
}

// closestCommands returns the commands below parent whose name the user most likely meant to type.
func closestCommands(parent *kong.Node, typed string) []string {
	byName := map[string][]string{}
	for _, child := range parent.Children {
		for _, command := range append(child.Leaves(true), child) {
			byName[command.Name] = append(byName[command.Name], "`"+command.FullPath()+"`")
		}
	}
	return byName[suggest.ClosestName(typed, sortedKeys(byName))]
}
