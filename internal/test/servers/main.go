// Command servers starts servers for tests, in Docker or as local processes. Package
// internal/test/testserver runs it and talks to it through its standard input and output. When the
// input ends, it ends all servers.
//
// These environment variables configure it:
//
//	LADDER_BROKER_IMAGE     the Docker image; defaults to rabbitmq:4.4-management
//	LADDER_RABBITMQ_SERVER  the rabbitmq-server script of a local broker
//	LADDER_POSTGRES_IMAGE   the Docker image; defaults to postgres:17
//	LADDER_POSTGRES_BIN     the directory with the programs initdb and postgres
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/rpc"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/testcontainers/testcontainers-go/log"

	"github.com/rabbitladder/ladder/internal/test/testserver"
)

const (
	// commandTimeout limits a command whose sender waits without limit.
	commandTimeout = 2 * time.Minute
	// endTimeout limits the end of all servers.
	endTimeout = time.Minute
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "servers:", err)
		os.Exit(1)
	}
}

func run() error {
	// A signal to the tests' process group, such as Ctrl-C, must not end this program before it has
	// removed the servers. Nor must a write to a closed output.
	if err := syscall.Setpgid(0, 0); err != nil {
		return err
	}
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	// This program cleans up by itself. The library's own way needs another image.
	if err := os.Setenv("TESTCONTAINERS_RYUK_DISABLED", "true"); err != nil {
		return err
	}
	log.SetDefault(log.NewNoopLogger())

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	s := &servers{ctx: ctx, all: map[int]*running{}}
	if err := rpc.RegisterName("Servers", s); err != nil {
		return err
	}
	rpc.ServeConn(struct {
		io.Reader
		io.WriteCloser
	}{input{os.Stdin, cancel}, os.Stdout})
	return s.end()
}

// input cancels running commands when it ends.
type input struct {
	io.Reader
	cancel context.CancelFunc
}

func (i input) Read(b []byte) (int, error) {
	n, err := i.Reader.Read(b)
	if err != nil {
		i.cancel()
	}
	return n, err
}

// A server is a container or a local process.
type server interface {
	// start starts the server for the first time, or again with the same data and ports. It does not
	// wait until the server is ready.
	start(ctx context.Context) error
	// stop lets the server shut down. kill does not.
	stop(ctx context.Context) error
	kill(ctx context.Context) error
	pause(ctx context.Context) error
	resume(ctx context.Context) error
	// ended returns nil while the server runs, and then an error that says how it ended.
	ended(ctx context.Context) error
	log(ctx context.Context) ([]byte, error)
	// remove ends the server and removes its data.
	remove(ctx context.Context) error
}

// A node is a RabbitMQ server.
type node interface {
	server
	// ctl runs rabbitmqctl.
	ctl(ctx context.Context, args ...string) (string, error)
	// shell runs a command line in which RabbitMQ's tools reach this node.
	shell(ctx context.Context, line string) (string, error)
	// disconnect cuts the node off from the other nodes of its cluster, but not from clients.
	// reconnect undoes that.
	disconnect(ctx context.Context) error
	reconnect(ctx context.Context) error
}

// A site has the servers of one order.
type site struct {
	left      int // servers that have not been removed yet
	source    string
	settings  map[string]string
	servers   []server
	addresses [][]string // of each server
	// remove removes what the servers share, after them.
	remove func(ctx context.Context) error
}

// running is a server that has not been removed yet.
type running struct {
	server server
	site   *site
}

// servers has the methods that the tests call.
type servers struct {
	ctx  context.Context //nolint:containedctx // net/rpc passes none
	mu   sync.Mutex
	last int
	all  map[int]*running
}

// Create creates servers without starting them.
func (s *servers) Create(order testserver.Order, created *testserver.Created) error {
	ctx, cancel := context.WithTimeout(s.ctx, commandTimeout)
	defer cancel()
	made, err := create(ctx, order)
	if _, yes := errors.AsType[unavailable](err); yes {
		created.Unavailable = err.Error()
		return nil
	}
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	made.left = len(made.servers)
	for i, one := range made.servers {
		s.last++
		s.all[s.last] = &running{server: one, site: made}
		created.Servers = append(created.Servers, &testserver.Server{ID: s.last, Source: made.source, Settings: made.settings, Addresses: made.addresses[i]})
	}
	return nil
}

func create(ctx context.Context, order testserver.Order) (*site, error) {
	switch order.Product {
	case testserver.RabbitMQ:
		p := profileOf(order.Durable)
		p.preload = order.Preload
		return choose(order.Way,
			func() (*site, error) { return dockerBrokers(ctx, p, order.Nodes) },
			func() (*site, error) { return localBrokers(ctx, p, order.Nodes) })
	case testserver.PostgreSQL:
		return choose(order.Way,
			func() (*site, error) { return dockerPostgres(ctx, order) },
			func() (*site, error) { return localPostgres(ctx, order) })
	default:
		return nil, fmt.Errorf("no server is called %q", order.Product)
	}
}

// unavailable says what this machine lacks to run a server.
type unavailable struct{ error }

// choose creates servers in Docker or, if that is not available, locally. With another way than
// auto, it tries only that.
func choose(way string, docker, local func() (*site, error)) (*site, error) {
	ways := []func() (*site, error){docker, local}
	switch way {
	case "docker":
		ways = ways[:1]
	case "local":
		ways = ways[1:]
	}
	var missing []error
	for _, try := range ways {
		made, err := try()
		if _, yes := errors.AsType[unavailable](err); !yes {
			return made, err
		}
		missing = append(missing, err)
	}
	return nil, errors.Join(missing...)
}

// Do runs a command on a server.
func (s *servers) Do(request testserver.Request, output *string) error {
	if request.Deadline.IsZero() {
		request.Deadline = time.Now().Add(commandTimeout)
	}
	ctx, cancel := context.WithDeadline(s.ctx, request.Deadline)
	defer cancel()
	s.mu.Lock()
	target := s.all[request.Server]
	s.mu.Unlock()
	if target == nil {
		return errors.New("the server has been removed")
	}
	if request.Command == "remove" {
		return s.remove(ctx, request.Server, target)
	}
	var err error
	*output, err = do(ctx, target.server, request)
	return err
}

func do(ctx context.Context, target server, request testserver.Request) (output string, err error) {
	if broker, ok := target.(node); ok {
		switch request.Command {
		case "ctl":
			return broker.ctl(ctx, request.Args...)
		case "shell":
			return broker.shell(ctx, request.Args[0])
		case "disconnect":
			return "", broker.disconnect(ctx)
		case "reconnect":
			return "", broker.reconnect(ctx)
		}
	}
	switch request.Command {
	case "start":
		return "", target.start(ctx)
	case "stop":
		return "", target.stop(ctx)
	case "kill":
		return "", target.kill(ctx)
	case "pause":
		return "", target.pause(ctx)
	case "resume":
		return "", target.resume(ctx)
	case "ended":
		return "", target.ended(ctx)
	case "log":
		log, err := target.log(ctx)
		return lastLines(log), err
	default:
		return "", fmt.Errorf("no command is called %q", request.Command)
	}
}

// remove removes a server and, after the last one of a site, what they shared.
func (s *servers) remove(ctx context.Context, id int, target *running) error {
	err := target.server.remove(ctx)
	s.mu.Lock()
	delete(s.all, id)
	target.site.left--
	last := target.site.left == 0
	s.mu.Unlock()
	if last {
		err = errors.Join(err, target.site.remove(ctx))
	}
	return err
}

// end removes all servers that are left.
func (s *servers) end() error {
	ctx, cancel := afterwards(s.ctx)
	defer cancel()
	var errs []error
	for id, target := range s.all {
		errs = append(errs, s.remove(ctx, id, target))
	}
	return errors.Join(errs...)
}

// afterwards returns a context for cleaning up after one that may have ended.
func afterwards(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), endTimeout)
}
