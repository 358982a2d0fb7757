package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// serverScripts are the places to look for rabbitmq-server. Debian's /usr/sbin/rabbitmq-server
// changes the user and only works for root, so the script that it calls comes first.
var serverScripts = []string{
	"/usr/lib/rabbitmq/bin/rabbitmq-server",
	"rabbitmq-server",
	"/opt/homebrew/opt/rabbitmq/sbin/rabbitmq-server",
	"/usr/local/opt/rabbitmq/sbin/rabbitmq-server",
}

func findServer() (string, error) {
	candidates := serverScripts
	if given := os.Getenv("LADDER_RABBITMQ_SERVER"); given != "" {
		candidates = []string{given}
	}
	for _, candidate := range candidates {
		if path, err := exec.LookPath(candidate); err == nil {
			return path, nil
		}
	}
	return "", unavailable{fmt.Errorf("local: no rabbitmq-server; looked for %s", strings.Join(candidates, ", "))}
}

// localSite has what the local nodes of a cluster share: a directory, a cookie and an epmd, Erlang's
// port mapper. With its own epmd, the site neither sees nor disturbs other Erlang nodes of the
// machine.
type localSite struct {
	server   string
	dir      string
	epmdPort int
	epmd     *process
}

// localNode is a rabbitmq-server.
type localNode struct {
	process
	env   []string
	tool  string   // rabbitmqctl
	peers []string // names of the other nodes
}

// localBrokers creates a cluster of n nodes from an installed rabbitmq-server. They only listen on
// 127.0.0.1.
func localBrokers(ctx context.Context, p profile, n int) (*site, error) {
	server, err := findServer()
	if err != nil {
		return nil, err
	}
	epmd, err := exec.LookPath("epmd")
	if err != nil {
		return nil, unavailable{fmt.Errorf("local: no epmd, which belongs to Erlang: %w", err)}
	}
	ports, err := freePorts(ctx, 1+4*n)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(dataParent(ctx, p.durable), "ladder-broker-")
	if err != nil {
		return nil, err
	}
	shared := &localSite{server: server, dir: dir, epmdPort: ports[0]}
	made := &site{source: "local " + server, settings: p.settings(), remove: shared.remove}
	err = shared.start(ctx, epmd)
	for i := 0; i < n && err == nil; i++ {
		var node *localNode
		four := ports[1+4*i:][:4]
		if node, err = shared.node(p, i+1, n, four); err == nil {
			made.servers = append(made.servers, node)
			made.addresses = append(made.addresses, []string{loopback(four[0]), loopback(four[1]), loopback(four[2])})
		}
	}
	if err != nil {
		ctx, cancel := afterwards(ctx)
		defer cancel()
		return nil, errors.Join(err, shared.remove(ctx))
	}
	return made, nil
}

func (s *localSite) start(ctx context.Context, epmd string) error {
	// Erlang requires that only the owner can read the cookie.
	if err := os.WriteFile(filepath.Join(s.dir, ".erlang.cookie"), []byte(rand.Text()), 0o400); err != nil {
		return err
	}
	// Without an epmd, Erlang would start one that detaches and never ends.
	s.epmd = &process{logFile: filepath.Join(s.dir, "epmd.log"), fatal: syscall.SIGKILL, program: func() *exec.Cmd {
		cmd := exec.Command(epmd, "-port", strconv.Itoa(s.epmdPort), "-address", "127.0.0.1") //nolint:noctx,gosec // ended by remove
		cmd.Env = s.environment()
		return cmd
	}}
	return s.epmd.start(ctx)
}

// remove ends epmd and removes all files.
func (s *localSite) remove(ctx context.Context) error {
	var err error
	if s.epmd != nil {
		err = s.epmd.kill(ctx)
	}
	return errors.Join(err, removeAll(ctx, s.dir))
}

// environment returns the environment for all nodes: that of this process, but without variables
// that configure Erlang or RabbitMQ.
func (s *localSite) environment() []string {
	env := slices.DeleteFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "RABBITMQ_") || strings.HasPrefix(v, "ERL_") || strings.HasPrefix(v, "HOME=")
	})
	return append(env, "HOME="+s.dir, "LANG=C.UTF-8")
}

// node prepares the node with a number, from 1 to n. All but the first join its cluster. ports are
// those for AMQP, management, Prometheus and other nodes.
func (s *localSite) node(p profile, number, n int, ports []int) (*localNode, error) {
	name := localName(number)
	config := listenConfig(ports) + p.config
	if number > 1 {
		config += joinConfig(localName(1))
	}
	dir := filepath.Join(s.dir, strings.TrimSuffix(name, "@localhost"))
	files := map[string]string{"rabbitmq.conf": config, "enabled_plugins": p.plugins, "advanced.config": p.advanced, "env.conf": p.envConfig(p.preload.Library)}
	if err := os.MkdirAll(filepath.Join(dir, "conf.d"), 0o700); err != nil {
		return nil, err
	}
	for name, content := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			return nil, err
		}
	}
	// Set every path whose default is outside of dir, so that the configuration of the machine's
	// own broker has no effect.
	env := append(append(s.environment(), p.loopbackEnvironment(name, s.epmdPort, ports[3])...),
		"RABBITMQ_MNESIA_BASE="+filepath.Join(dir, "data"),
		"RABBITMQ_SCHEMA_DIR="+filepath.Join(dir, "schema"),
		"RABBITMQ_GENERATED_CONFIG_DIR="+filepath.Join(dir, "generated"),
		"RABBITMQ_LOG_BASE="+filepath.Join(dir, "log"),
		"RABBITMQ_LOGS=-",
		"RABBITMQ_PID_FILE="+filepath.Join(dir, "pid"),
		"RABBITMQ_CONF_ENV_FILE="+filepath.Join(dir, "env.conf"),
		"RABBITMQ_CONFIG_FILE="+filepath.Join(dir, "rabbitmq.conf"),
		"RABBITMQ_CONFIG_FILES="+filepath.Join(dir, "conf.d"),
		"RABBITMQ_ADVANCED_CONFIG_FILE="+filepath.Join(dir, "advanced.config"),
		"RABBITMQ_ENABLED_PLUGINS_FILE="+filepath.Join(dir, "enabled_plugins"),
	)
	node := &localNode{env: env, tool: filepath.Join(filepath.Dir(s.server), "rabbitmqctl")}
	for other := 1; other <= n; other++ {
		if other != number {
			node.peers = append(node.peers, localName(other))
		}
	}
	node.process = process{logFile: filepath.Join(s.dir, name+".log"), fatal: syscall.SIGKILL, program: func() *exec.Cmd {
		cmd := exec.Command(s.server) //nolint:noctx,gosec // ended by stop, kill and remove
		cmd.Env = env
		return cmd
	}}
	return node, nil
}

func localName(number int) string { return fmt.Sprintf("ladder%d@localhost", number) }

func (n *localNode) ctl(ctx context.Context, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, n.tool, append([]string{"--quiet"}, args...)...) //nolint:gosec // arguments are the test's own
	cmd.Env = n.env
	return output(cmd)
}

func (n *localNode) shell(ctx context.Context, line string) (string, error) {
	cmd := exec.CommandContext(ctx, "sh", "-c", `PATH="$0:$PATH"; `+line, filepath.Dir(n.tool)) //nolint:gosec // the line is the test's own
	cmd.Env = n.env
	return output(cmd)
}

// disconnect gives the node a wrong cookie for each other node, so that neither side can connect,
// and closes the existing connections.
func (n *localNode) disconnect(ctx context.Context) error {
	_, err := n.ctl(ctx, "eval", `[begin erlang:set_cookie(N, cut_off), erlang:disconnect_node(N) end || N <- nodes()].`)
	return err
}

// reconnect undoes disconnect.
func (n *localNode) reconnect(ctx context.Context) error {
	_, err := n.ctl(ctx, "eval", fmt.Sprintf(
		`[begin erlang:set_cookie(N, erlang:get_cookie()), net_kernel:connect_node(N) end || N <- ['%s']].`,
		strings.Join(n.peers, "','")))
	return err
}
