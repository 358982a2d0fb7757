package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"net/url"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/moby/moby/api/pkg/stdcopy"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/client"
	"github.com/testcontainers/testcontainers-go"
)

// stopTimeout is the time that a container has to shut down.
const stopTimeout = time.Minute

// engine is a Docker engine that has the image to run.
type engine struct {
	*testcontainers.DockerClient
	image string
	host  string   // of published ports
	near  bool     // containers can use this machine's network
	binds []string // that each container of the image gets
}

// followDockerContext fills an empty DOCKER_HOST from the current context of the docker command.
// Colima and Rancher Desktop name their engine only there, and testcontainers does not look.
func followDockerContext(ctx context.Context) error {
	if os.Getenv("DOCKER_HOST") != "" {
		return nil
	}
	host, err := output(exec.CommandContext(ctx, "docker", "context", "inspect", "--format", "{{.Endpoints.docker.Host}}"))
	if err != nil {
		return nil //nolint:nilerr // testcontainers can find an engine without the command
	}
	return os.Setenv("DOCKER_HOST", strings.TrimSpace(host))
}

// docker returns the engine. It never pulls an image: scripts/ensure-broker and
// scripts/ensure-postgres do that.
func docker(ctx context.Context, image string) (*engine, error) {
	if err := followDockerContext(ctx); err != nil {
		return nil, err
	}
	found, err := testcontainers.NewDockerClientWithOpts(ctx)
	if err != nil {
		return nil, unavailable{fmt.Errorf("docker: no engine: %w", err)}
	}
	inspected, err := found.ImageInspect(ctx, image)
	if err != nil {
		return nil, unavailable{fmt.Errorf("docker: no image %s: %w", image, err)}
	}
	address, err := url.Parse(found.DaemonHost())
	if err != nil {
		return nil, fmt.Errorf("docker: the engine's host: %w", err)
	}
	e := &engine{DockerClient: found, image: image, host: address.Hostname()}
	if e.host == "" || e.host == "localhost" { // a Unix socket, or this machine
		e.host = "127.0.0.1"
	}
	about, err := found.Info(ctx, client.InfoOptions{})
	if err != nil {
		return nil, fmt.Errorf("docker: about the engine: %w", err)
	}
	// Docker Desktop runs in a virtual machine, and a rootless engine has a network of its own.
	name, err := os.Hostname()
	e.near = err == nil && about.Info.Name == name && !slices.Contains(about.Info.SecurityOptions, "name=rootless")
	// scripts/broker-image creates this volume if the engine's layers are slow.
	volume := "ladder-usr-" + strings.TrimPrefix(inspected.ID, "sha256:")
	if _, err := found.VolumeInspect(ctx, volume, client.VolumeInspectOptions{}); err == nil {
		e.binds = []string{volume + ":/usr:ro"}
	}
	return e, nil
}

// dockerContainer is a server in Docker. This program chooses its ports on the host, because Docker
// would choose new ones at every start.
type dockerContainer struct {
	testcontainers.Container
	engine *engine
}

func (e *engine) create(ctx context.Context, request testcontainers.ContainerRequest) (*dockerContainer, error) {
	request.Image = e.image
	created, err := testcontainers.GenericContainer(ctx, testcontainers.GenericContainerRequest{ContainerRequest: request})
	if err != nil {
		return nil, errors.Join(err, testcontainers.TerminateContainer(created))
	}
	return &dockerContainer{Container: created, engine: e}, nil
}

// publish makes a request publish ports, given as those inside the container and on the host. If
// the host is this machine, only this machine can reach them.
func (e *engine) publish(request *testcontainers.ContainerRequest, ports map[int]int) {
	bindings := network.PortMap{}
	for inside, outside := range ports {
		port := network.MustParsePort(strconv.Itoa(inside) + "/tcp")
		binding := network.PortBinding{HostPort: strconv.Itoa(outside)}
		if host, err := netip.ParseAddr(e.host); err == nil && host.IsLoopback() {
			binding.HostIP = host
		}
		bindings[port] = []network.PortBinding{binding}
		request.ExposedPorts = append(request.ExposedPorts, port.String())
	}
	request.HostConfigModifier = func(config *container.HostConfig) { config.PortBindings, config.Binds = bindings, e.binds }
}

func (c *dockerContainer) start(ctx context.Context) error { return c.Start(ctx) }

func (c *dockerContainer) stop(ctx context.Context) error {
	limit := stopTimeout
	return c.Stop(ctx, &limit)
}

// kill kills the container's first process. The kernel then kills the others.
func (c *dockerContainer) kill(ctx context.Context) error {
	if _, err := c.engine.ContainerKill(ctx, c.GetContainerID(), client.ContainerKillOptions{}); err != nil {
		return err
	}
	waiting := c.engine.ContainerWait(ctx, c.GetContainerID(), client.ContainerWaitOptions{})
	select {
	case <-waiting.Result:
		return nil
	case err := <-waiting.Error:
		return err
	}
}

// pause retries if the kernel does not freeze all threads within Docker's time limit, as happens on
// a busy machine.
func (c *dockerContainer) pause(ctx context.Context) error {
	for {
		_, err := c.engine.ContainerPause(ctx, c.GetContainerID(), client.ContainerPauseOptions{})
		if err == nil || !strings.Contains(err.Error(), "unable to freeze") {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(100 * time.Millisecond):
		}
	}
}

func (c *dockerContainer) resume(ctx context.Context) error {
	_, err := c.engine.ContainerUnpause(ctx, c.GetContainerID(), client.ContainerUnpauseOptions{})
	return err
}

func (c *dockerContainer) ended(ctx context.Context) error {
	state, err := c.State(ctx)
	if err != nil || state.Running {
		return err
	}
	return fmt.Errorf("exit status %d", state.ExitCode)
}

func (c *dockerContainer) log(ctx context.Context) ([]byte, error) {
	log, err := c.Logs(ctx)
	if err != nil {
		return nil, err
	}
	defer log.Close() //nolint:errcheck // it is only read
	return io.ReadAll(log)
}

func (c *dockerContainer) remove(ctx context.Context) error {
	_, err := c.engine.ContainerRemove(ctx, c.GetContainerID(), client.ContainerRemoveOptions{Force: true, RemoveVolumes: true})
	return err
}

// output runs a command in the container, as the function output does on the host.
func (c *dockerContainer) output(ctx context.Context, command ...string) (string, error) {
	status, reader, err := c.Exec(ctx, command)
	if err != nil {
		return "", err
	}
	var stdout, stderr bytes.Buffer
	if _, err := stdcopy.StdCopy(&stdout, &stderr, reader); err != nil {
		return "", err
	}
	if status != 0 {
		return "", fmt.Errorf("%s: exit status %d: %s%s", strings.Join(command, " "), status, stdout.Bytes(), bytes.TrimSpace(stderr.Bytes()))
	}
	return stdout.String(), nil
}
