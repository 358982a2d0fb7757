// Package postgrestest finds or starts a real PostgreSQL for tests and benchmarks.
//
// [URL] returns the server of LADDER_POSTGRES_URL. Without that variable, it starts one in Docker
// or from an installed PostgreSQL. Tests that kill a server start their own with [Private]. The
// package's TestMain must call brokertest.Main, which ends the shared server.
//
// These environment variables configure it:
//
//	LADDER_POSTGRES_URL  a running server, with a user who may create schemas
//	CI                   if true, tests without a server fail instead of being skipped
//
// [testserver.Create] and internal/test/servers list those for starting one.
package postgrestest

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testserver"
)

const (
	// startTimeout limits a start, including the recovery after a crash. It is enough for a loaded
	// machine.
	startTimeout = 2 * time.Minute
	// closeTimeout limits the shutdown of a server.
	closeTimeout = time.Minute
	// pollInterval is the time between two attempts to connect to a starting server.
	pollInterval = 20 * time.Millisecond
	// probeTimeout limits one such attempt.
	probeTimeout = 3 * time.Second
)

var errNoPostgres = errors.New("no PostgreSQL for the tests: set LADDER_POSTGRES_URL, " +
	"or start Docker and run `docker pull postgres:17`, or install postgresql (scripts/ensure-postgres does)")

// Server is a PostgreSQL server that this package has started.
type Server struct {
	server   *testserver.Server
	password string
}

var shared struct {
	sync.Mutex
	server *Server
	err    error
}

// URL returns the URL of the server that all tests of this process share. The first call can start
// it. Each test must use its own schema. Without any PostgreSQL, URL skips the test, or fails it if
// CI is set.
func URL(tb testing.TB) string {
	tb.Helper()
	testserver.Needed(tb)
	if given := os.Getenv("LADDER_POSTGRES_URL"); given != "" {
		return given
	}
	shared.Lock()
	defer shared.Unlock()
	if shared.server == nil && shared.err == nil {
		if shared.server, shared.err = start(tb.Context(), true); shared.err == nil {
			brokertest.AfterTests(tb, shared.server.Close)
		}
	}
	if shared.err != nil {
		testserver.GiveUp(tb, shared.err)
	}
	return shared.server.URL()
}

// Private starts a server that only one test uses, and closes it after the test. Without any
// PostgreSQL, it skips or fails the test like [URL].
func Private(tb testing.TB) *Server {
	tb.Helper()
	testserver.Needed(tb)
	s, err := start(tb.Context(), true)
	if err != nil {
		testserver.GiveUp(tb, err)
	}
	tb.Cleanup(func() {
		if err := s.Close(); err != nil {
			tb.Error(err)
		}
	})
	return s
}

// Start starts a server for a benchmark. Its data is on disk, and each commit waits for the disk.
// The caller must close it.
func Start(ctx context.Context) (*Server, error) { return start(ctx, false) }

// start starts a server. With forTests, commits do not wait for the disk: the data survives killed
// processes, but not a power failure.
func start(ctx context.Context, forTests bool) (*Server, error) {
	password := rand.Text()
	order := testserver.Order{Product: testserver.PostgreSQL, Password: password, Durable: !forTests}
	created, err := testserver.Create(ctx, order, errNoPostgres)
	if err != nil {
		return nil, err
	}
	s := &Server{server: created[0], password: password}
	if err := s.Start(ctx); err != nil {
		return nil, errors.Join(err, s.Close()) //nolint:contextcheck // it closes the server when ctx has ended, too
	}
	return s, nil
}

// URL returns the URL of the database postgres, with a superuser. It never changes.
func (s *Server) URL() string {
	u := url.URL{
		Scheme:   "postgres",
		User:     url.UserPassword("postgres", s.password),
		Host:     s.server.Addresses[0],
		Path:     "/postgres",
		RawQuery: "sslmode=disable",
	}
	return u.String()
}

// Kill ends the server at once. The next start recovers as after a crash.
func (s *Server) Kill(ctx context.Context) error {
	_, err := s.server.Do(ctx, "kill")
	return err
}

// Start starts a killed server again, with its data, and returns when it accepts connections.
func (s *Server) Start(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	if _, err := s.server.Do(ctx, "start"); err != nil {
		return err
	}
	for {
		err := s.probe(ctx)
		if err == nil {
			return nil
		}
		if _, dead := s.server.Do(ctx, "ended"); dead != nil && ctx.Err() == nil {
			log, _ := s.server.Do(ctx, "log")
			return fmt.Errorf("postgrestest: the server ended while it started: %w; its log ends with:\n%s", dead, log)
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("postgrestest: the server did not become ready: %w, last: %w", context.Cause(ctx), err)
		case <-time.After(pollInterval):
		}
	}
}

// Close ends the server and removes its data.
func (s *Server) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	_, err := s.server.Do(ctx, "remove")
	return err
}

// probe returns nil if the server accepts connections. Such a server asks for the password, and one
// that is still starting answers with an error.
func (s *Server) probe(ctx context.Context) error {
	conn, err := (&net.Dialer{Timeout: probeTimeout}).DialContext(ctx, "tcp", s.server.Addresses[0])
	if err != nil {
		return err
	}
	defer conn.Close() //nolint:errcheck // only the answer counts
	if err := conn.SetDeadline(time.Now().Add(probeTimeout)); err != nil {
		return err
	}
	const version3 = 3 << 16
	parameters := "user\x00postgres\x00\x00"
	hello := binary.BigEndian.AppendUint32(nil, uint32(8+len(parameters)))
	hello = binary.BigEndian.AppendUint32(hello, version3)
	if _, err := conn.Write(append(hello, parameters...)); err != nil {
		return err
	}
	answer := make([]byte, 1)
	if _, err := io.ReadFull(conn, answer); err != nil {
		return err
	}
	if answer[0] != 'R' {
		return fmt.Errorf("it answers with message type %q", answer)
	}
	return nil
}
