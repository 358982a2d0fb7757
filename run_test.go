package ladder_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/consume"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// untilStopped returns a task that waits for its context, and then returns err.
func untilStopped(started chan<- bool, err error) ladder.Task {
	return func(ctx context.Context) error {
		started <- true
		<-ctx.Done()
		return err
	}
}

func TestRunReturnsTheFirstRealError(t *testing.T) {
	t.Parallel()
	errFirst, errLater := errors.New("first"), errors.New("later")
	interrupted := fmt.Errorf("query: %w", context.Canceled)
	for name, c := range map[string]struct{ trigger, other, want error }{
		"an error, then another":       {errFirst, errLater, errFirst},
		"an error, then interruptions": {errFirst, interrupted, errFirst},
		"another context has ended":    {interrupted, nil, interrupted},
		"a stop":                       {nil, interrupted, nil},
		"a stop, then an error":        {nil, errLater, errLater},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, stop := context.WithCancel(testwait.Context(t))
			defer stop()
			started := make(chan bool, 2)
			err := ladder.Run(ctx, untilStopped(started, c.other), untilStopped(started, context.Canceled), ladder.Task(func(context.Context) error {
				_, _ = <-started, <-started
				if c.trigger == nil {
					stop()
				}
				return c.trigger
			}))
			assert.Equal(t, c.want, err)
			assert.NotErrorIs(t, ctx.Err(), context.DeadlineExceeded)
		})
	}
}

func TestRunFailsIfItsDeadlinePassesWithoutABroker(t *testing.T) {
	t.Parallel()
	gone, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, gone.Close())
	rabbit := &ladder.Connection{URLs: []string{"amqp://" + gone.Addr().String()}, Logger: slog.New(slog.DiscardHandler)}
	publisher, err := ladder.NewPublisher(small(t), ladder.PublisherConfig{Connection: rabbit})
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	err = ladder.Run(ctx, publisher, ladder.Task(func(context.Context) error { return errors.New("it has started") }))
	require.ErrorIs(t, err, ladder.ErrNotConnected)
	assert.ErrorIs(t, err, context.DeadlineExceeded)
}

func TestRunEndsWithItsLastTask(t *testing.T) {
	t.Parallel()
	ctx, stop := context.WithCancel(testwait.Context(t))
	runs := 0
	task := ladder.Task(func(context.Context) error { runs++; return nil })
	require.NoError(t, ladder.Run(ctx, task))
	require.NoError(t, ctx.Err())
	stop()
	require.NoError(t, ladder.Run(ctx, task))
	assert.Equal(t, 1, runs, "no task starts after the end of the context")
}

func TestRunRefusesNil(t *testing.T) {
	t.Parallel()
	task := ladder.Task(func(context.Context) error { return errors.New("it has started") })
	for _, part := range []ladder.Part{nil, (*ladder.Publisher)(nil), ladder.Task(nil), ladder.Server(nil), new(ladder.Consumer).With(nil)} {
		err := ladder.Run(t.Context(), task, part)
		require.ErrorIs(t, err, ladder.ErrInvalidConfig)
		assert.ErrorContains(t, err, "part 2: must not be nil")
	}
}

func TestRunReportsAPortInUse(t *testing.T) {
	t.Parallel()
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = taken.Close() })
	server := &http.Server{Addr: taken.Addr().String(), ReadHeaderTimeout: time.Minute}
	err = ladder.Run(testwait.Context(t), ladder.Server(server))
	require.ErrorIs(t, err, syscall.EADDRINUSE)
	assert.ErrorContains(t, err, "web server at")
}

// After a signal, a web server's return can end an errgroup's context with a cause of its own.
func TestCauseAfterASignalUsesNoAttempt(t *testing.T) { //nolint:paralleltest // the signal would stop each Run
	self, err := os.FindProcess(os.Getpid())
	require.NoError(t, err)
	for _, signalled := range []bool{false, true} {
		ctx, cancel := context.WithCancelCause(testwait.Context(t))
		require.NoError(t, ladder.Run(ctx, ladder.Task(func(running context.Context) error {
			if signalled {
				assert.NoError(t, self.Signal(syscall.SIGTERM))
				<-running.Done()
			}
			cancel(http.ErrServerClosed)
			const redelivered = true
			lifetimes := consume.Lifetimes{Running: running, Handling: t.Context()}
			assert.Equal(t, signalled, lifetimes.Interrupted(http.ErrServerClosed, redelivered))
			assert.False(t, lifetimes.Interrupted(assert.AnError, redelivered))
			return nil
		})))
	}
}

const serviceVariable = "LADDER_TEST_SERVICE"

// serviceAndExit is the process of startService. Its service waits for the broker at an address, or
// hangs while it stops.
func serviceAndExit(address string) {
	parts := []ladder.Part{ladder.Task(func(ctx context.Context) error {
		fmt.Println("started")
		<-ctx.Done()
		time.Sleep(testwait.Limit)
		return nil
	})}
	if address != "none" {
		l, _ := ladder.New(ladder.Config{})
		rabbit := &ladder.Connection{URLs: []string{"amqp://" + address}, Logger: slog.New(slog.DiscardHandler)}
		publisher, _ := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
		consumer, _ := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: rabbit, Queue: "orders"})
		server := &http.Server{Addr: "127.0.0.1:0", ReadHeaderTimeout: time.Minute, BaseContext: func(net.Listener) context.Context {
			fmt.Println("serving")
			return context.Background()
		}}
		parts = append(parts, publisher, consumer.With(ladder.Mux{}.Handle), ladder.Server(server))
	}
	if err := ladder.Run(context.Background(), parts...); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// startService starts the process of serviceAndExit, and returns the lines that it prints.
func startService(t *testing.T, brokerAddress string) (*exec.Cmd, *bufio.Scanner) {
	t.Helper()
	process := exec.CommandContext(testwait.Context(t), os.Args[0])
	process.Env = append(os.Environ(), serviceVariable+"="+brokerAddress)
	process.Stderr = os.Stderr
	out, err := process.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, process.Start())
	return process, bufio.NewScanner(out)
}

func TestRunHandlesSignals(t *testing.T) {
	t.Parallel()
	silent, err := net.Listen("tcp", "127.0.0.1:0") // a broker that never answers
	require.NoError(t, err)
	t.Cleanup(func() { _ = silent.Close() })
	for _, sent := range []os.Signal{os.Interrupt, syscall.SIGTERM} {
		t.Run(sent.String(), func(t *testing.T) {
			t.Parallel()
			process, lines := startService(t, silent.Addr().String())
			require.True(t, lines.Scan())
			require.Equal(t, "serving", lines.Text())
			require.NoError(t, process.Process.Signal(sent))
			assert.False(t, lines.Scan(), lines.Text())
			assert.NoError(t, process.Wait())
		})
	}
}

func TestAnotherSignalEndsTheProcessOnlyAfterASecond(t *testing.T) {
	t.Parallel()
	process, lines := startService(t, "none")
	require.True(t, lines.Scan())
	require.Equal(t, "started", lines.Text())
	first := time.Now()
	ended := make(chan error, 1)
	go func() { ended <- process.Wait() }()
	for len(ended) == 0 {
		_ = process.Process.Signal(syscall.SIGTERM)
		time.Sleep(20 * time.Millisecond)
	}
	require.EqualError(t, <-ended, "signal: terminated")
	assert.GreaterOrEqual(t, time.Since(first), time.Second)
}
