// Command ladder declares, inspects, tests, repairs and removes ladders on RabbitMQ.
//
//	ladder explain 42s
//	ladder status
//
// See ladder --help, and docs/operations.md.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"
	_ "time/tzdata" // the image has no time zones

	"github.com/alecthomas/kong"
	"github.com/willabides/kongplete"
	_ "golang.org/x/crypto/x509roots/fallback" // only used on a system without CA certificates, such as the image

	"github.com/rabbitladder/ladder/internal/deadline"
)

type generalFlags struct {
	Config  configFlag  `help:"Read general flags from this JSON file of up to 1 MiB. Default: ladder.json, if there is one." default:"ladder.json" placeholder:"FILE" env:"LADDER_CONFIG"`
	Version versionFlag `help:"Print the version and exit."`
	ladderFlags
}

// A commandLine describes the commands and flags to the parser, kong. The parser calls the selected
// command's Run method. For --help, it prints the result of the command's Help method too.
//
// The help lists the commands in this order. The tag "summary" replaces a text that is too long for
// one line of that list.
type commandLine struct {
	generalFlags

	Status  statusCommand   `cmd:"" group:"Everyday" help:"Show what is wrong, the queues, and why messages fail."`
	Inspect inspectCommand  `cmd:"" group:"Everyday" help:"Explain each problem and its repair, and show where messages wait."`
	Find    findCommand     `cmd:"" group:"Everyday" help:"Find a message by its ID, timer key, customer key or any text."`
	Failed  failedCommands  `cmd:"" group:"Everyday" help:"List, show, replay or drop messages that a consumer gave up on."`
	Retries retriesCommands `cmd:"" group:"Everyday" help:"Show waiting retries, their causes and holds, from the journal."`
	History historyCommand  `cmd:"" group:"Everyday" summary:"Show what happened to messages, attempt by attempt." help:"Show what happened to messages, attempt by attempt, from the journal."`
	Parking parkingCommands `cmd:"" group:"Everyday" help:"List, show, replay or drop parked messages."`
	Delayed delayedCommands `cmd:"" group:"Everyday" help:"Scan or stop waiting messages, in an incident."`
	Stopped stoppedCommands `cmd:"" group:"Everyday" help:"List, show, replay, hurry or drop stopped messages."`
	Pause   pauseCommand    `cmd:"" group:"Everyday" help:"Make all consumers of a queue stop taking messages."`
	Resume  resumeCommand   `cmd:"" group:"Everyday" help:"End the pause of a queue."`
	Timers  timersCommands  `cmd:"" group:"Everyday" help:"List and change timers and schedules in PostgreSQL."`
	Actions actionsCommand  `cmd:"" group:"Everyday" help:"Show who did what, from the journal."`
	UI      uiCommand       `cmd:"" group:"Everyday" name:"ui" help:"Serve a web page that shows, retries and deletes messages."`

	Declare declareCommand `cmd:"" group:"Setup and test" help:"Declare the ladder. Adds only missing objects."`
	Verify  verifyCommand  `cmd:"" group:"Setup and test" help:"Check the ladder during a deployment. Prints problems and notes."`
	Canary  canaryCommand  `cmd:"" group:"Setup and test" summary:"Test the ladder with messages, in about half a minute." help:"Test the levels, entry queues and parking with messages, in about half a minute. On RabbitMQ 4.4, test the holding queues too, if they exist."`
	Publish publishCommand `cmd:"" group:"Setup and test" help:"Publish a message with a delay."`
	Explain explainCommand `cmd:"" group:"Setup and test" help:"Show which levels a delay goes through. Needs no broker."`
	Bind    bindCommand    `cmd:"" group:"Setup and test" help:"Bind a queue to destinations."`
	Unbind  unbindCommand  `cmd:"" group:"Setup and test" help:"Remove bindings of a queue to destinations."`

	Isolate isolateCommand `cmd:"" group:"Maintenance" help:"Let undelayed messages wait while a queue is full or down."`
	Realign realignCommand `cmd:"" group:"Maintenance" help:"Bring late messages back on time after the broker was down."`
	Clean   cleanCommand   `cmd:"" group:"Maintenance" help:"Delete the empty entry and failed queues of queues that are gone."`
	Move    moveCommand    `cmd:"" group:"Maintenance" help:"Move all waiting messages to another ladder."`
	Migrate migrateCommand `cmd:"" group:"Maintenance" help:"Replace an old ladder with this one, in two steps."`
	Remove  removeCommand  `cmd:"" group:"Maintenance" help:"Remove the ladder if it has no messages."`

	Definitions definitionsCommand `cmd:"" help:"Print a RabbitMQ definitions file that declares the ladder. Needs no broker."`
	Permissions permissionsCommand `cmd:"" help:"Print the permissions that a role needs. Needs no broker."`
	Alerts      alertsCommand      `cmd:"" help:"Print alerting rules for Prometheus. Needs no broker."`
	Dashboard   dashboardCommand   `cmd:"" help:"Print a dashboard for Grafana. Needs no broker."`
	Completion  completionCommand  `cmd:"" help:"Print the completion script for your shell."`
	ShowVersion versionCommand     `cmd:"" name:"version" help:"Print the version."`
	ShowHelp    helpCommand        `cmd:"" name:"help" help:"Print the help of a command, or the general flags."`

	environment []string // only for checks; kong reads the variables itself
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	// Another signal kills the process, but only after a second. One stop can arrive as two signals,
	// if a wrapper passes on a signal that the command has also got.
	context.AfterFunc(ctx, func() { time.AfterFunc(time.Second, stop) })
	// A lost terminal can cause several hangups, so none of them kills the process.
	if !signal.Ignored(syscall.SIGHUP) { // nohup ignores it
		ctx, _ = signal.NotifyContext(ctx, syscall.SIGHUP)
	}
	// Catch SIGPIPE. Otherwise a closed output, as after a lost SSH connection, would kill the
	// process before it has acknowledged or requeued its messages. See cancelWhenClosed.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	line := commandLine{environment: os.Environ()}
	os.Exit(line.run(ctx, os.Args[1:], streams{os.Stdin, os.Stdout, os.Stderr}))
}

// run parses the arguments, runs the selected command and returns its exit code.
func (line *commandLine) run(ctx context.Context, arguments []string, stdio streams) (code int) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stdio.out = escapingWriter{cancelWhenClosed(stdio.out, cancel)}
	stdio.err = escapingWriter{cancelWhenClosed(stdio.err, cancel)}
	files := configCache{texts: map[string][]byte{}, done: ctx.Done()}
	exit := func(code int) { panic(exitPanic(code)) }
	parser, err := kong.New(
		line,
		kong.Name("ladder"),
		kong.Help(printHelp),
		kong.ConfigureHelp(helpOptions),
		kong.Writers(unescaped(stdio.out), unescaped(stdio.err)),
		kong.Exit(exit),
		kong.Bind(stdio, &line.ladderFlags, files),
		decimalInts,
	)
	if err != nil {
		fmt.Fprintln(stdio.err, "ladder:", err)
		return exitFailed
	}
	defer func() {
		// After --help and --version, kong calls the function passed to kong.Exit above, which
		// panics. Turn that panic into the exit code.
		switch value := recover().(type) {
		case nil:
		case exitPanic:
			code = int(value)
		default:
			panic(value)
		}
	}()
	kongplete.Complete(parser, kongplete.WithExitFunc(exit))
	if err := checkUTF8(arguments); err != nil {
		printNotice(stdio.err, err.Error())
		return exitUsage
	}
	parsed, err := parser.Parse(arguments)
	if err == nil {
		err = errors.Join(line.applyFormatOverride(parsed, files), line.checkOutput(parsed))
	}
	if isClosedOutput(err) { // from the help
		return exitFailed
	}
	if errors.Is(err, errInterrupted) {
		printNotice(stdio.err, errInterrupted.Error())
		return exitFailed
	}
	if err != nil {
		printUsageError(stdio.err, parsed, err)
		return exitUsage
	}
	if err := line.checkMistakes(parsed, files); err != nil {
		printNotice(stdio.err, err.Error())
		return exitUsage
	}
	for _, warning := range line.warnings(parsed, files) {
		fmt.Fprintln(stdio.err, "ladder: warning:", warning)
	}
	line.invocation = newInvocation(parsed, stdio.err)
	line.invocation.unknownZone = unknownZone(line.variables())
	line.done = ctx.Done()
	parsed.BindTo(deadline.PerCall(ctx, line.Timeout), (*context.Context)(nil))
	err = parsed.Run()
	if errors.Is(err, errInterrupted) {
		err = errInterrupted // commands wrap all errors of their input as wrong usage
	} else if errors.Is(err, context.Canceled) {
		err = cmp.Or(closedOutputError(ctx), err)
	}
	code = exitCode(err)
	if err != nil && !errors.Is(err, errReported) && !isClosedOutput(err) {
		text := redactPasswords(line.describeError(line.withSuggestedCommand(err)), false)
		if code == exitUsage {
			text = shortenLongLines(text)
		}
		if strings.Contains(text, "\n") {
			fmt.Fprintln(stdio.err, "ladder:", text)
		} else {
			printNotice(stdio.err, text)
		}
	}
	return code
}

// applyFormatOverride drops the configured name, unit, levels and queue type if the command line
// selects a different --format, because those values then describe another ladder. The configured
// format is found by parsing the environment and the file again, without the arguments.
func (line *commandLine) applyFormatOverride(parsed *kong.Context, files configCache) error {
	var configured generalFlags
	parser, err := kong.New(&configured, kong.Bind(files), decimalInts)
	if err != nil {
		return err
	}
	if _, err := parser.Parse([]string{"--config", string(line.Config)}); err != nil {
		return err
	}
	line.dropInheritedFlags(parsed, &configured.ladderFlags)
	return nil
}

// An exitPanic carries an exit code from kong's exit function to [commandLine.run].
type exitPanic int
