// Package testserver starts servers for tests and benchmarks: RabbitMQ and PostgreSQL, in Docker or
// as local processes.
//
// Another program, internal/test/servers, owns the servers. This package runs it beside the tests
// and sends it requests through its standard input. When the input ends, even after a panic or kill
// -9, the program removes all servers. The tests themselves need no Docker client.
package testserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/rpc"
	"os"
	"os/exec"
	"sync"
	"time"
)

// ErrUnavailable means that this machine does not have what is needed to start a server, for
// example Docker. A start that fails has other errors.
var ErrUnavailable = errors.New("not available")

// The products that the program can start.
const (
	RabbitMQ   = "RabbitMQ"
	PostgreSQL = "PostgreSQL"
)

// Order describes servers to create.
type Order struct {
	Product string
	// Way is auto, docker or local. [Create] sets it.
	Way string
	// Nodes is the size of a RabbitMQ cluster.
	Nodes int
	// Password is that of PostgreSQL's superuser.
	Password string
	// Durable makes a server keep its data on disk and wait for it. RabbitMQ also runs without the
	// settings that only tests need.
	Durable bool
	Preload Preload
}

// Preload is a shared library that replaces functions of the C library in RabbitMQ and its tools.
// It works only on Linux. The zero value loads nothing.
type Preload struct {
	// Library is a path on this machine. A container gets a copy of the file.
	Library string
	// Env configures the library. Each element has the form NAME=VALUE.
	Env []string
}

// Server is a RabbitMQ node or a PostgreSQL server.
type Server struct {
	ID int
	// Source is "docker IMAGE" or "local PATH".
	Source string
	// Settings has the configuration of RabbitMQ, apart from addresses, names and paths. A key is
	// a place, such as rabbitmq.conf.
	Settings map[string]string
	// Addresses has the host and port for AMQP, for the management API and for Prometheus, or that of
	// PostgreSQL. They never change.
	Addresses []string
}

// Created is the answer to an [Order].
type Created struct {
	Servers []*Server
	// Unavailable says what the machine lacks, if there are no servers.
	Unavailable string
}

// Request is a command for a server.
type Request struct {
	Server   int
	Command  string
	Args     []string
	Deadline time.Time // zero if there is none
}

// Create creates servers without starting them; the command start does that. LADDER_BROKER and
// LADDER_POSTGRES choose docker or local. By default, Create tries both. If neither is available,
// the error wraps missing and [ErrUnavailable].
func Create(ctx context.Context, order Order, missing error) ([]*Server, error) {
	variable := map[string]string{RabbitMQ: "LADDER_BROKER", PostgreSQL: "LADDER_POSTGRES"}[order.Product]
	switch order.Way = cmp.Or(os.Getenv(variable), "auto"); order.Way {
	case "auto", "docker", "local":
	default:
		return nil, fmt.Errorf("%s is %q; use auto, docker or local", variable, order.Way)
	}
	var created Created
	if err := call(ctx, "Create", order, &created); err != nil {
		return nil, err
	}
	if created.Unavailable != "" {
		return nil, fmt.Errorf("%w\n\t%w: %s", missing, ErrUnavailable, created.Unavailable)
	}
	return created.Servers, nil
}

// Do gives a server a command and returns its output. The program internal/test/servers has the
// list of commands.
func (s *Server) Do(ctx context.Context, command string, args ...string) (string, error) {
	request := Request{Server: s.ID, Command: command, Args: args}
	request.Deadline, _ = ctx.Deadline()
	var output string
	if err := call(ctx, "Do", request, &output); err != nil {
		return "", fmt.Errorf("%s: %s: %w", s.Source, command, err)
	}
	return output, nil
}

// program is internal/test/servers, while it runs.
var program struct {
	sync.Mutex
	command *exec.Cmd
	client  *rpc.Client
}

type pipes struct {
	io.ReadCloser
	io.WriteCloser
}

func (p pipes) Close() error { return errors.Join(p.WriteCloser.Close(), p.ReadCloser.Close()) }

// connect returns a client of the program. The first call runs the program.
func connect() (*rpc.Client, error) {
	program.Lock()
	defer program.Unlock()
	if program.client != nil {
		return program.client, nil
	}
	cmd := exec.Command("go", "run", "github.com/rabbitladder/ladder/internal/test/servers") //nolint:noctx // Close ends it
	cmd.Stderr = os.Stderr
	input, err := cmd.StdinPipe()
	if err != nil {
		return nil, fmt.Errorf("testserver: %w", err)
	}
	output, err := cmd.StdoutPipe()
	if err != nil {
		return nil, fmt.Errorf("testserver: %w", err)
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("testserver: %w", err)
	}
	program.command, program.client = cmd, rpc.NewClient(pipes{output, input})
	return program.client, nil
}

func call(ctx context.Context, method string, request, reply any) error {
	client, err := connect()
	if err != nil {
		return err
	}
	call := client.Go("Servers."+method, request, reply, make(chan *rpc.Call, 1))
	select {
	case <-call.Done:
		if errors.Is(call.Error, io.ErrUnexpectedEOF) || errors.Is(call.Error, rpc.ErrShutdown) {
			return fmt.Errorf("testserver: internal/test/servers has ended; its messages are on standard error: %w", call.Error)
		}
		return call.Error
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Close ends all servers that this process has started, and waits for that. Without it, they end
// after the process.
func Close() error {
	program.Lock()
	defer program.Unlock()
	if program.client == nil {
		return nil
	}
	err := errors.Join(program.client.Close(), program.command.Wait())
	program.client, program.command = nil, nil
	if err != nil {
		return fmt.Errorf("testserver: ending the servers: %w", err)
	}
	return nil
}
