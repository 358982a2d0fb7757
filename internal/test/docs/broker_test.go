package docs

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testserver"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	brokerversion "github.com/rabbitladder/ladder/internal/version"
)

// A composeProject is a copy of examples/broker, with free ports and the tests' image.
type composeProject struct {
	command       []string
	dir, password string
}

func newComposeProject(t *testing.T) *composeProject {
	t.Helper()
	testserver.Needed(t)
	p := &composeProject{command: []string{"docker", "compose"}, dir: t.TempDir(), password: rand.Text()}
	if exec.CommandContext(t.Context(), "docker", "compose", "version").Run() != nil {
		p.command = []string{"docker-compose"}
	}
	if _, err := exec.LookPath(p.command[0]); err != nil || exec.CommandContext(t.Context(), "docker", "info").Run() != nil {
		testserver.GiveUp(t, fmt.Errorf("a Docker engine with Compose is %w", testserver.ErrUnavailable))
	}
	p.command = append(p.command, "--project-name", "ladder-test-"+strings.ToLower(rand.Text()))

	compose, config := read(t, "examples/broker/compose.yaml"), read(t, "examples/broker/rabbitmq.conf")
	compose = regexp.MustCompile(`127\.0\.0\.1:\d+:`).ReplaceAllString(compose, "127.0.0.1::")
	compose = strings.Replace(compose, "unless-stopped", `"no"`, 1) // a restart would hide a crash
	if image := os.Getenv("LADDER_BROKER_IMAGE"); image != "" {
		compose = regexp.MustCompile(`image: .*`).ReplaceAllLiteralString(compose, "image: "+image)
		if brokerversion.Before(fmt.Sprint(fixture.OpenConnection(t, brokertest.VHost(t)).Properties["version"]), 4, 3, 0) {
			config = strings.Replace(config, "quorum_queue.wal_", "raft.wal_", 1)
		}
	}
	for name, content := range map[string]string{
		"compose.yaml":    compose,
		"rabbitmq.conf":   config,
		"advanced.config": read(t, "examples/broker/advanced.config"),
		".env":            "RABBITMQ_PASSWORD=" + p.password,
	} {
		require.NoError(t, os.WriteFile(filepath.Join(p.dir, name), []byte(content), 0o644))
	}
	t.Cleanup(func() {
		defer p.run(t, "down", "--volumes", "--timeout", "0")
		if t.Failed() {
			t.Log(p.run(t, "logs", "--tail", "50"))
		}
	})
	return p
}

func (p *composeProject) run(t *testing.T, arguments ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 3*testwait.Limit)
	defer cancel()
	var stderr strings.Builder
	command := exec.CommandContext(ctx, p.command[0], slices.Concat(p.command[1:], arguments)...)
	command.Dir, command.Stderr = p.dir, &stderr
	out, err := command.Output()
	require.NoError(t, err, stderr.String())
	return strings.TrimSpace(string(out))
}

// up creates the container, and returns the broker's URL once it accepts connections.
func (p *composeProject) up(t *testing.T) string {
	t.Helper()
	p.run(t, "up", "-d")
	url := "amqp://admin:" + p.password + "@" + p.run(t, "port", "rabbitmq", "5672")
	require.True(t, testwait.Poll(3*testwait.Limit, func() bool {
		conn, err := amqp.Dial(url)
		return err == nil && conn.Close() == nil
	}), "the broker does not start")
	return url
}

// The broker of examples/broker takes more messages than fit below its memory watermark, without
// an alarm. It keeps them when its container is killed and replaced.
func TestFaultLongSmallBroker(t *testing.T) {
	t.Parallel()
	const messages, batchSize, level = 150_000, 250, 16
	project := newComposeProject(t)
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: fixture.Patient(project.up(t))})
	require.NoError(t, err)
	defer fixture.ClosePublisher(t, publisher)
	require.NoError(t, publisher.Ping(fixture.Unhurried(t)))
	body := make([]byte, 4096)
	_, _ = rand.Read(body) // so that the broker cannot compress it
	message := ladder.Message{Destination: "reminder", Delay: 24 * time.Hour, Publishing: amqp.Publishing{Body: body}}
	for sent := 0; sent < messages; sent += batchSize {
		require.NoError(t, publisher.PublishBatch(testwait.Context(t), slices.Repeat([]ladder.Message{message}, batchSize)), "after %d", sent)
	}
	fixture.ClosePublisher(t, publisher)
	assert.NotContains(t, project.run(t, "logs"), "alarm set")
	prefetch := "application:get_env(rabbit, dead_letter_worker_consumer_prefetch)."
	assert.Equal(t, "{ok,256}", project.run(t, "exec", "-T", "rabbitmq", "rabbitmqctl", "eval", prefetch))

	old := project.run(t, "ps", "-q")
	project.run(t, "kill")
	project.run(t, "down")
	url := project.up(t)
	assert.NotEqual(t, old, project.run(t, "ps", "-q"))

	// A queue reports no messages until it has recovered. A batch may have been sent twice.
	require.True(t, testwait.Poll(3*testwait.Limit, func() bool { return fixture.MessageCount(t, url, l.Level(level)) >= messages }))
	ch := fixture.OpenChannel(t, url)
	require.NoError(t, ch.Qos(batchSize, 0, false))
	deliveries, err := ch.Consume(l.Level(level), "", false, false, false, false, nil)
	require.NoError(t, err)
	for seen := map[string]bool{}; len(seen) < messages; {
		d := fixture.Receive(t, deliveries)
		require.Equal(t, body, d.Body)
		seen[d.MessageId] = true
		if d.DeliveryTag%batchSize == 0 {
			require.NoError(t, d.Ack(true))
		}
	}
}
