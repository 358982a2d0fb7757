package main

import (
	"context"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

// TestRun checks the README's three outcomes, in a queue that another program has declared.
func TestRun(t *testing.T) { //nolint:paralleltest // it takes the program's log
	logged, url := brokertest.Logged(t), brokertest.VHost(t)
	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	defer conn.Close()
	ch, err := conn.Channel()
	require.NoError(t, err)
	_, err = ch.QueueDeclare("orders", true, false, false, false, nil)
	require.NoError(t, err)
	fill(t, url, ch)

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- run(ctx, url) }()
	logged.WaitFor(t, "billed busy at attempt 2")

	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	failed, err := ch.ConsumeWithContext(ctx, "orders.failed", "", true, false, false, false, nil)
	require.NoError(t, err)
	attempts := map[string]int{}
	for range 2 {
		select {
		case message := <-failed:
			attempts[string(message.Body)] = l.ParseDelivery(message).Attempt
		case <-time.After(testwait.Limit):
			t.Fatalf("%sonly these have failed: %v", brokertest.LostOrEarly, attempts)
		}
	}
	assert.Equal(t, map[string]int{"bad": 1, "hopeless": 3}, attempts)
	stop()
	assert.NoError(t, <-ended)
}

// fill publishes with the README's Python program. Without pika, it sends the same messages itself.
func fill(t *testing.T, url string, ch *amqp.Channel) {
	t.Helper()
	if _, err := os.Stat("/usr/lib/python3/dist-packages/pika"); err != nil && os.Getenv("LADDER_LANGUAGES") != "all" {
		for _, body := range []string{"bad", "busy", "hopeless"} {
			require.NoError(t, ch.PublishWithContext(t.Context(), "", "orders", false, false, amqp.Publishing{Body: []byte(body)}))
		}
		return
	}
	readme, err := os.ReadFile("../../README.md")
	require.NoError(t, err)
	program := regexp.MustCompile("(?s)```python\n(.*?)```").FindStringSubmatch(string(readme))
	require.NotNil(t, program)
	require.Contains(t, program[1], `"amqp://localhost"`)
	python := exec.CommandContext(testwait.Context(t), "/usr/bin/python3")
	python.Stdin = strings.NewReader(strings.Replace(program[1], "amqp://localhost", url, 1))
	output, err := python.CombinedOutput()
	require.NoError(t, err, "%s", output)
}
