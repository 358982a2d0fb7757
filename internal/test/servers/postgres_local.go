package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/rabbitladder/ladder/internal/test/testserver"
)

// directories are where Debian and Homebrew install PostgreSQL's programs, outside of PATH.
var directories = []string{
	"/usr/lib/postgresql/*/bin",
	"/opt/homebrew/opt/postgresql@*/bin",
	"/usr/local/opt/postgresql@*/bin",
}

// findPrograms returns the directory with initdb and postgres of the newest version.
func findPrograms() (string, error) {
	if given := os.Getenv("LADDER_POSTGRES_BIN"); given != "" {
		if hasPrograms(given) {
			return given, nil
		}
		return "", unavailable{fmt.Errorf("local: LADDER_POSTGRES_BIN=%s lacks initdb or postgres", given)}
	}
	for _, pattern := range directories {
		found, _ := filepath.Glob(pattern) // the patterns are valid
		slices.SortFunc(found, func(a, b string) int { return cmp.Compare(version(b), version(a)) })
		if i := slices.IndexFunc(found, hasPrograms); i >= 0 {
			return found[i], nil
		}
	}
	if path, err := exec.LookPath("initdb"); err == nil && hasPrograms(filepath.Dir(path)) {
		return filepath.Dir(path), nil
	}
	return "", unavailable{fmt.Errorf("local: no initdb; looked in %s and PATH", strings.Join(directories, ", "))}
}

func hasPrograms(directory string) bool {
	for _, program := range []string{"initdb", "postgres"} {
		if _, err := exec.LookPath(filepath.Join(directory, program)); err != nil {
			return false
		}
	}
	return true
}

// version returns the version in the name of a directory: 17 for /usr/lib/postgresql/17/bin.
func version(directory string) float64 {
	v, _ := strconv.ParseFloat(strings.TrimPrefix(filepath.Base(filepath.Dir(directory)), "postgresql@"), 64)
	return v
}

// postgres is an installed PostgreSQL.
type postgres struct {
	programs string
	dir      string              // has the data and the log
	owner    *syscall.Credential // the user to run as; nil for this process's own
}

// localPostgres creates a database cluster with an installed PostgreSQL.
func localPostgres(ctx context.Context, order testserver.Order) (*site, error) {
	programs, err := findPrograms()
	if err != nil {
		return nil, err
	}
	ports, err := freePorts(ctx, 1)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(dataParent(ctx, order.Durable), "ladder-postgres-")
	if err != nil {
		return nil, err
	}
	p := &postgres{programs: programs, dir: dir}
	if err := p.create(ctx, order.Password); err != nil {
		ctx, cancel := afterwards(ctx)
		defer cancel()
		return nil, errors.Join(err, removeAll(ctx, dir))
	}
	args := append(
		postgresArguments(order), "-D", p.data(), "-p", strconv.Itoa(ports[0]),
		"-c", "listen_addresses=127.0.0.1",
		"-c", "unix_socket_directories=",
		// A killed server leaves shared memory behind. This type is removed with the data.
		"-c", "dynamic_shared_memory_type=mmap",
	)
	return &site{
		source: "local " + programs,
		servers: []server{&process{
			program: func() *exec.Cmd { return p.command(context.WithoutCancel(ctx), "postgres", args...) },
			logFile: filepath.Join(dir, "log"),
			// PostgreSQL's immediate shutdown. No process finishes its work, and the next start
			// recovers as after a crash. SIGKILL would leave busy processes and shared memory
			// behind.
			fatal: syscall.SIGQUIT,
		}},
		addresses: [][]string{{loopback(ports[0])}},
		remove:    func(ctx context.Context) error { return removeAll(ctx, dir) },
	}, nil
}

func (p *postgres) data() string { return filepath.Join(p.dir, "data") }

// create runs initdb.
func (p *postgres) create(ctx context.Context, password string) (err error) {
	passwordFile := filepath.Join(p.dir, "password")
	if err := os.WriteFile(passwordFile, []byte(password), 0o600); err != nil {
		return err
	}
	if os.Geteuid() == 0 { // PostgreSQL refuses to run as root
		if p.owner, err = unprivileged(); err != nil {
			return err
		}
		for _, path := range []string{p.dir, passwordFile} {
			if err := os.Chown(path, int(p.owner.Uid), int(p.owner.Gid)); err != nil {
				return err
			}
		}
	}
	args := append([]string{"-D", p.data(), "--username=postgres", "--pwfile=" + passwordFile}, initArguments...)
	// A killed initdb would leave shared memory behind.
	_, err = output(p.command(context.WithoutCancel(ctx), "initdb", args...))
	return err
}

// unprivileged returns the user that runs PostgreSQL for root.
func unprivileged() (*syscall.Credential, error) {
	u, err := user.Lookup("postgres")
	if err != nil {
		if u, err = user.Lookup("nobody"); err != nil {
			return nil, fmt.Errorf("PostgreSQL cannot run as root: %w", err)
		}
	}
	uid, uidErr := strconv.ParseUint(u.Uid, 10, 32)
	gid, gidErr := strconv.ParseUint(u.Gid, 10, 32)
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}, errors.Join(uidErr, gidErr)
}

// command returns a command that runs as the owner, without environment variables that configure
// PostgreSQL.
func (p *postgres) command(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, filepath.Join(p.programs, program), args...) //nolint:gosec // PostgreSQL's own programs
	cmd.Dir = p.dir
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "LC_ALL=C"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: p.owner}
	return cmd
}
