// Command withbroker runs another command with a RabbitMQ broker:
//
//	go run ./internal/test/withbroker -- go test ./...
//
// It finds or starts a broker as internal/test/brokertest does. The command gets the broker's URLs
// and version in LADDER_AMQP_URL, LADDER_MANAGEMENT_URL and LADDER_BROKER_VERSION. withbroker
// forwards signals, stops the broker after the command and exits with the command's status. If the
// command fails without a signal, it saves the end of the broker's log in the file that
// LADDER_BROKER_LOG names, or else in a temporary file.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

const (
	exitUsage   = 2
	exitNoStart = 127 // as a shell returns for a command that it cannot start
)

func main() {
	args := os.Args[1:]
	if len(args) > 0 && args[0] == "--" {
		args = args[1:]
	}
	if len(args) == 0 {
		fmt.Fprintln(os.Stderr, "usage: withbroker -- command [argument ...]")
		os.Exit(exitUsage)
	}
	os.Exit(run(args))
}

// run starts the broker, runs the command and returns its exit status.
func run(args []string) int {
	signals := make(chan os.Signal, 8)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer signal.Stop(signals)

	broker, err := start(signals)
	if err != nil {
		fmt.Fprintln(os.Stderr, "withbroker:", err)
		return 1
	}
	code := runCommand(args, broker, signals, os.Stderr)
	if err := brokertest.CloseShared(); err != nil {
		fmt.Fprintln(os.Stderr, "withbroker: ending the broker:", err)
		code = max(code, 1)
	}
	return code
}

// start returns the broker. It gives up when a signal arrives.
func start(signals <-chan os.Signal) (*brokertest.Broker, error) {
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	started := make(chan struct{})
	defer close(started)
	go func() {
		select {
		case sig := <-signals:
			cancel(fmt.Errorf("stopped by signal: %s", sig))
		case <-started:
		}
	}()
	return brokertest.Shared(ctx)
}

func runCommand(args []string, broker *brokertest.Broker, signals <-chan os.Signal, stderr io.Writer) int {
	cmd := exec.Command(args[0], args[1:]...) //nolint:noctx,gosec // running what it is given is its purpose; it ends by signals
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, stderr
	cmd.Env = append(
		os.Environ(),
		"LADDER_AMQP_URL="+broker.AMQPURL(),
		"LADDER_MANAGEMENT_URL="+broker.ManagementURL(),
		"LADDER_BROKER_VERSION="+broker.Version(),
	)
	if err := cmd.Start(); err != nil {
		fmt.Fprintln(stderr, "withbroker:", err)
		return exitNoStart
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	for signalled := false; ; {
		select {
		case sig := <-signals:
			signalled = true
			_ = cmd.Process.Signal(sig) // fails only if the command has just ended
		case err := <-ended:
			if err != nil && !signalled && broker.CanControl() {
				saveLog(broker, stderr)
			}
			return exitStatus(err)
		}
	}
}

// saveLog writes the end of the broker's log to a file, and prints the file's name. The log itself
// would push the command's failure off the screen.
func saveLog(broker *brokertest.Broker, stderr io.Writer) {
	file, err := createLog()
	if err == nil {
		broker.PrintLog(file)
		err = file.Close()
	}
	if err != nil {
		fmt.Fprintln(stderr, "withbroker: saving the broker's log:", err)
		return
	}
	fmt.Fprintln(stderr, "withbroker: the end of the broker's log is in", file.Name())
}

func createLog() (*os.File, error) {
	if name := os.Getenv("LADDER_BROKER_LOG"); name != "" {
		return os.Create(name) //nolint:gosec // the caller chooses the file
	}
	return os.CreateTemp("", "ladder-broker-*.log")
}

// exitStatus returns the status that a shell reports: 128 plus the signal's number if a signal
// ended the command.
func exitStatus(err error) int {
	if err == nil {
		return 0
	}
	var exit *exec.ExitError
	if !errors.As(err, &exit) {
		fmt.Fprintln(os.Stderr, "withbroker:", err)
		return 1
	}
	if status, ok := exit.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		return 128 + int(status.Signal())
	}
	return exit.ExitCode()
}
