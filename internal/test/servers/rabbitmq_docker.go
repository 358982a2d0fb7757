package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"net"
	"os"
	"strconv"
	"strings"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/client"
	"github.com/testcontainers/testcontainers-go"
	testnetwork "github.com/testcontainers/testcontainers-go/network"
)

// dockerNode is a RabbitMQ container.
type dockerNode struct {
	*dockerContainer
	hostname string
	network  string // ID of the cluster's own network; "" for a single node
}

// dockerBrokers creates a cluster of n containers.
func dockerBrokers(ctx context.Context, p profile, n int) (*site, error) {
	e, err := docker(ctx, cmp.Or(os.Getenv("LADDER_BROKER_IMAGE"), "rabbitmq:4.4-management"))
	if err != nil {
		return nil, err
	}
	if n == 1 && e.near {
		return e.neighbour(ctx, p)
	}
	made := &site{source: "docker " + e.image, settings: dockerSettings(p), remove: func(context.Context) error { return nil }}
	var private string
	if n > 1 {
		// Docker publishes no ports through an internal network. Otherwise it takes the network whose
		// name sorts first, and a node that leaves this one could lose its clients too.
		created, err := testnetwork.New(ctx, testnetwork.WithInternal())
		if err != nil {
			return nil, err
		}
		private, made.remove = created.ID, created.Remove
	}
	cookie := rand.Text()
	for number := 1; number <= n && err == nil; number++ {
		var node *dockerNode
		var addresses []string
		if node, addresses, err = e.broker(ctx, p, number, cookie, private); err == nil {
			made.servers = append(made.servers, node)
			made.addresses = append(made.addresses, addresses)
		}
	}
	if err != nil {
		ctx, cancel := afterwards(ctx)
		defer cancel()
		for _, one := range made.servers {
			err = errors.Join(err, one.remove(ctx))
		}
		return nil, errors.Join(err, made.remove(ctx))
	}
	return made, nil
}

// neighbour creates a broker that uses this machine's network, because Docker's proxy for published
// ports would take a tenth of the CPU time of all tests.
func (e *engine) neighbour(ctx context.Context, p profile) (*site, error) {
	ports, err := freePorts(ctx, 5)
	if err != nil {
		return nil, err
	}
	made := &site{
		source:    "docker " + e.image,
		settings:  dockerSettings(p),
		addresses: [][]string{{loopback(ports[0]), loopback(ports[1]), loopback(ports[2])}},
		remove:    func(context.Context) error { return nil },
	}
	binds := e.binds
	if os.Geteuid() == 0 { // nobody else could remove the files of the container's user
		dir, err := os.MkdirTemp(dataParent(ctx, p.durable), "ladder-broker-")
		if err != nil {
			return nil, err
		}
		made.remove = func(ctx context.Context) error { return removeAll(ctx, dir) }
		binds = append(binds, dir+":"+dockerData)
	}
	request := brokerRequest(p, listenConfig(ports)+p.config, rand.Text())
	request.ConfigModifier = func(c *container.Config) {
		c.Env = append(c.Env, p.loopbackEnvironment(localName(1), ports[3], ports[4])...)
	}
	request.HostConfigModifier = func(c *container.HostConfig) { c.NetworkMode, c.Binds = network.NetworkHost, binds }
	created, err := e.create(ctx, request)
	if err != nil {
		ctx, cancel := afterwards(ctx)
		defer cancel()
		return nil, errors.Join(err, made.remove(ctx))
	}
	made.servers = []server{&dockerNode{dockerContainer: created}}
	return made, nil
}

// broker creates a broker with published ports.
func (e *engine) broker(ctx context.Context, p profile, number int, cookie, private string) (*dockerNode, []string, error) {
	ports, err := freePorts(ctx, 3)
	if err != nil {
		return nil, nil, err
	}
	config := p.config
	if number > 1 {
		config += joinConfig("rabbit@" + dockerName(1))
	}
	request := brokerRequest(p, config, cookie)
	request.ConfigModifier = func(c *container.Config) {
		c.Hostname, c.Env = dockerName(number), append(c.Env, "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS="+p.flags)
	}
	e.publish(&request, map[int]int{5672: ports[0], 15672: ports[1], 15692: ports[2]})
	created, err := e.create(ctx, request)
	if err != nil {
		return nil, nil, err
	}
	node := &dockerNode{dockerContainer: created, hostname: dockerName(number), network: private}
	// Ports are published through the container's first network, and the nodes talk to each other
	// through a second one. So a node can leave the second network and still be reached by clients.
	if private != "" {
		if err := node.reconnect(ctx); err != nil {
			ctx, cancel := afterwards(ctx)
			defer cancel()
			return nil, nil, errors.Join(err, node.remove(ctx))
		}
	}
	addresses := make([]string, len(ports))
	for i, port := range ports {
		addresses[i] = net.JoinHostPort(e.host, strconv.Itoa(port))
	}
	return node, addresses, nil
}

const dockerData = "/var/lib/rabbitmq"

// dockerZone is TZ in a container. Without it, each log line and timestamp looks at a file.
const dockerZone = "UTC0"

// largePages makes Erlang keep its first 512 MiB in large pages. In a virtual machine, where page
// faults are expensive, that saves an eighth of the broker's CPU time.
const largePages = "+MMscs 512 +MMsco false +MMlp on"

// dockerSettings returns what brokerRequest sets for benchmarks.
func dockerSettings(p profile) map[string]string {
	settings := p.settings()
	settings["environment"] = "TZ=" + dockerZone
	return settings
}

func brokerRequest(p profile, config, cookie string) testcontainers.ContainerRequest {
	file := func(path string, mode int64, content string) testcontainers.ContainerFile {
		return testcontainers.ContainerFile{ContainerFilePath: path, FileMode: mode, Reader: strings.NewReader(content)}
	}
	const library = "/etc/rabbitmq/preload.so"
	request := testcontainers.ContainerRequest{
		Env: map[string]string{"TZ": dockerZone},
		// The files belong to root until the image's entrypoint changes that. So everyone must be
		// able to read all but the secret, for which Erlang forbids it.
		Files: []testcontainers.ContainerFile{
			file("/etc/rabbitmq/conf.d/99-brokertest.conf", 0o644, config),
			file("/etc/rabbitmq/advanced.config", 0o644, p.advanced),
			file("/etc/rabbitmq/enabled_plugins", 0o644, p.plugins),
			file("/etc/rabbitmq/rabbitmq-env.conf", 0o644, p.envConfig(library)),
			file(dockerData+"/.erlang.cookie", 0o400, cookie),
		},
	}
	if !p.durable {
		// Older releases of Erlang refuse these flags, and each release reads only its own variable.
		for _, release := range []string{"27", "28", "29"} {
			request.Env["ERL_OTP"+release+"_FLAGS"] = largePages
		}
	}
	if p.preload.Library != "" {
		preload := testcontainers.ContainerFile{HostFilePath: p.preload.Library, ContainerFilePath: library, FileMode: 0o755}
		request.Files = append(request.Files, preload)
	}
	return request
}

func dockerName(number int) string { return "ladder" + strconv.Itoa(number) }

func (n *dockerNode) ctl(ctx context.Context, args ...string) (string, error) {
	return n.output(ctx, append([]string{"rabbitmqctl", "--quiet"}, args...)...)
}

func (n *dockerNode) shell(ctx context.Context, line string) (string, error) {
	return n.output(ctx, "sh", "-c", line)
}

func (n *dockerNode) disconnect(ctx context.Context) error {
	_, err := n.engine.NetworkDisconnect(ctx, n.network, client.NetworkDisconnectOptions{Container: n.GetContainerID()})
	return err
}

func (n *dockerNode) reconnect(ctx context.Context) error {
	_, err := n.engine.NetworkConnect(ctx, n.network, client.NetworkConnectOptions{
		Container:      n.GetContainerID(),
		EndpointConfig: &network.EndpointSettings{Aliases: []string{n.hostname}},
	})
	return err
}
