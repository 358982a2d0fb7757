package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/ops"
)

// A tool is something that an operator runs.
type tool struct {
	name string
	// arguments are those of the command. Without them, the tool is the page's request for its counts.
	arguments string
	prints    string  // a part of a complete answer
	goal      float64 // in seconds, for the longest round trip and 30 queues
}

var tools = []tool{
	{name: "status", arguments: "status", prints: "no such mailbox", goal: 16},
	{name: "verify", arguments: "verify", prints: "queue-1.failed", goal: 8},
	{name: "find", arguments: "find queue-1.2@example.com -o json", prints: `"complete": true`, goal: 20},
	{name: "the page's counts", goal: 4},
	{name: "delayed scan", arguments: "delayed scan --yes", prints: "The scan has finished", goal: 50},
	{name: "delayed stop", arguments: "delayed stop --message-id none --yes", prints: "stopped 0", goal: 50},
	{name: "realign", arguments: "realign", prints: "realigned", goal: 50},
	{name: "history", arguments: "history", prints: "no such mailbox", goal: 3},
}

// A toolSite is a ladder with failed and waiting messages, and the tools that look at it.
type toolSite struct {
	command            string // the path of the built command
	ladder             *ladder.Ladder
	url, managementURL string
}

// distance measures the operators' tools with longer round trips, and with more queues.
func distance(ctx context.Context, l *lab) (_ *section, err error) {
	directory, err := os.MkdirTemp("", "ladder-bench-")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(directory)) }()
	site := toolSite{command: filepath.Join(directory, "ladder")}
	build := exec.CommandContext(ctx, "go", "build", "-o", site.command, "github.com/rabbitladder/ladder/cmd/ladder") //nolint:gosec // the path is ours
	if out, err := build.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("build the command: %w: %s", err, out)
	}
	broker, url, err := private(ctx) // the tools list bindings only on a small broker
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, broker.Close()) }() //nolint:contextcheck // it ends when ctx has ended, too
	site.url = url
	site.managementURL = broker.ManagementURL()
	if site.ladder, err = ladder.New(ladder.Config{Levels: pick(l, 12, ladder.DefaultLevels), Journal: true, MaxHoldingDelay: levelsOnly}); err != nil {
		return nil, err
	}
	few, many := pick(l, 2, 30), pick(l, 3, 300)
	if err := site.fill(ctx, few); err != nil {
		return nil, err
	}

	result := &section{
		title: "The tools from afar",
		text: fmt.Sprintf("A proxy delays AMQP and the management API, including TCP's handshake. Of the consumers' queues, %d have 3, 10 or 25 failed messages. "+
			"Each level from %d upwards has five messages. Each figure is one run of a new process, or of a new `Operator` for the page's counts. "+
			"Round trips are those that follow one another at the longest distance.", few, lowestFilledLevel),
	}
	for _, queues := range []int{few, many} {
		if err := site.declare(ctx, queues); err != nil {
			return nil, err
		}
		if err := await.Sleep(ctx, pick(l, 0, 15*time.Second)); err != nil { // for the statistics
			return nil, err
		}
		t, farthest, err := site.measureAll(ctx, l)
		if err != nil {
			return nil, err
		}
		t.caption = fmt.Sprintf("Seconds with %d queues", queues)
		result.tables = append(result.tables, t)
		for _, tool := range tools {
			goal := tool.goal
			if queues == many {
				goal += goal / 5
			}
			what := fmt.Sprintf("seconds of %s at 100 ms, with %d queues", tool.name, queues)
			result.targets = append(result.targets, target{what: what, got: farthest[tool.name], want: goal, atMost: true})
		}
	}
	return result, nil
}

// measureAll also returns each tool's seconds at the longest distance.
func (s toolSite) measureAll(ctx context.Context, l *lab) (t table, farthest map[string]float64, err error) {
	roundTrips := pick(l, []time.Duration{time.Millisecond}, []time.Duration{0, 30 * time.Millisecond, 100 * time.Millisecond})
	t.columns = []string{"tool"}
	for _, roundTrip := range roundTrips {
		t.columns = append(t.columns, fmt.Sprintf("%d ms", roundTrip.Milliseconds()))
	}
	t.columns = append(t.columns, "round trips")
	farthest = map[string]float64{}
	for _, tool := range tools {
		row := []string{tool.name}
		var trips int
		for _, roundTrip := range roundTrips {
			var took time.Duration
			if took, trips, err = s.measure(ctx, tool, roundTrip); err != nil {
				return t, nil, fmt.Errorf("%s at %s: %w", tool.name, roundTrip, err)
			}
			l.say("%-17s at %5s: %5.1f s", tool.name, roundTrip, took.Seconds())
			row = append(row, number(took.Seconds()))
			farthest[tool.name] = took.Seconds()
		}
		t.rows = append(t.rows, append(row, whole(float64(trips))))
	}
	return t, farthest, nil
}

func (s toolSite) measure(ctx context.Context, tool tool, roundTrip time.Duration) (took time.Duration, trips int, err error) {
	distance := brokertest.NewDistance(roundTrip)
	defer distance.Close()
	if s.url, err = distance.URL(ctx, s.url); err != nil {
		return 0, 0, err
	}
	if s.managementURL, err = distance.URL(ctx, s.managementURL); err != nil {
		return 0, 0, err
	}
	began := time.Now()
	if tool.arguments == "" {
		err = s.glance(ctx)
	} else {
		err = s.run(ctx, tool)
	}
	return time.Since(began), distance.RoundTrips(), err
}

func (s toolSite) run(ctx context.Context, tool tool) error {
	command := exec.CommandContext(ctx, s.command, strings.Fields(tool.arguments)...) //nolint:gosec // we have built it
	command.Env = []string{
		"LADDER_URL=" + s.url,
		"LADDER_MANAGEMENT_URL=" + s.managementURL,
		fmt.Sprint("LADDER_LEVELS=", s.ladder.Config().Levels),
	}
	out, _ := command.CombinedOutput() // failed messages make some commands exit with 1
	if code := command.ProcessState.ExitCode(); code < 0 || code > 1 || !strings.Contains(string(out), tool.prints) {
		return fmt.Errorf("it has exited with %d, and should have printed %q: %s", code, tool.prints, out)
	}
	return nil
}

func (s toolSite) glance(ctx context.Context) error {
	o, err := s.operator()
	if err != nil {
		return err
	}
	defer o.Close()
	report, err := o.Glance(ctx)
	if err == nil && len(report.Unseen) > 0 {
		err = fmt.Errorf("it has not seen %v", report.Unseen)
	}
	return err
}

func (s toolSite) operator() (*ops.Operator, error) {
	return ops.New(ops.Config{Ladder: s.ladder, Connection: quietly(s.url), ManagementURL: s.managementURL})
}

func toolQueue(i int) string { return fmt.Sprint("queue-", i) }

// declare declares the ladder with so many consumers' queues.
func (s toolSite) declare(ctx context.Context, queues int) error {
	o, err := s.operator()
	if err != nil {
		return err
	}
	defer o.Close()
	objects := make([]ops.ConsumerObjects, queues)
	for i := range objects {
		objects[i] = ops.ConsumerObjects{Queue: toolQueue(i), Destinations: []string{toolQueue(i)}}
	}
	return o.Declare(ctx, objects...)
}

// lowestFilledLevel keeps its messages for as long as the scenario runs.
const lowestFilledLevel = 10

// fill declares queues, lets messages fail in each, and puts messages into the upper levels.
func (s toolSite) fill(ctx context.Context, queues int) (err error) {
	if err := s.declare(ctx, queues); err != nil {
		return err
	}
	connection := &ladder.Connection{URLs: []string{s.url}, Logger: slog.New(slog.DiscardHandler)}
	publisher, err := ladder.NewPublisher(s.ladder, ladder.PublisherConfig{Connection: connection})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, publisher.Close(context.WithoutCancel(ctx))) }()
	var messages []ladder.Message
	failures := []int{3, 10, 25}
	for i := range queues {
		for n := range failures[i%len(failures)] {
			body := fmt.Appendf(nil, `{"to": "%s.%d@example.com"}`, toolQueue(i), n)
			messages = append(messages, ladder.Message{Destination: toolQueue(i), Publishing: amqp.Publishing{Body: body}})
		}
	}
	for k := lowestFilledLevel; k < s.ladder.Config().Levels; k++ {
		waiting := ladder.Message{Destination: toolQueue(0), Delay: time.Second<<(k+1) - time.Second}
		messages = append(messages, slices.Repeat([]ladder.Message{waiting}, 5)...)
	}
	if err := publisher.PublishBatch(ctx, messages); err != nil {
		return err
	}
	for i := range queues {
		if err := s.failMessages(ctx, connection, toolQueue(i), failures[i%len(failures)]); err != nil {
			return err
		}
	}
	return nil
}

// failMessages runs a consumer until so many messages are in its failed queue.
func (s toolSite) failMessages(ctx context.Context, connection *ladder.Connection, queue string, count int) error {
	consumer, err := ladder.NewConsumer(s.ladder, ladder.ConsumerConfig{Connection: connection, Queue: queue, Passive: true})
	if err != nil {
		return err
	}
	consuming, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() {
		ended <- consumer.Run(consuming, func(context.Context, *ladder.Delivery) error { return ladder.Permanent(errors.New("no such mailbox")) })
	}()
	err = waitForReady(ctx, s.url, []string{ladder.FailedQueue(queue)}, count)
	stop()
	return errors.Join(err, <-ended)
}
