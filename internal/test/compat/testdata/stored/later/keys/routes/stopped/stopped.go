package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

// The files of this directory add parts. They must compile with 338e5657 and each later release.
func init() {
	configs["stopped"] = ladder.Config{Name: "stopped", Levels: 2, Unit: long}
	stores["stopped"] = func(_ context.Context, p *part) store { return stopped{p} }
}

// stopped has messages that an operator has taken out of the levels.
type stopped struct{ *part }

// leave stops a retry and three delayed messages.
func (s stopped) leave(ctx context.Context) {
	publish := func(state string, delay, due time.Duration) {
		s.remember(state, *left+" "+state)
		check(s.publisher.PublishDelayed(ctx, s.destination, delay, amqp.Publishing{
			MessageId: s.id(state), ContentType: "text/plain", Body: []byte(state),
			Headers: amqp.Table{"round": *left, headerDue: time.Now().Add(due).Format(time.RFC3339Nano)},
		}))
	}
	s.consume(ctx, 1, long, func(*ladder.Delivery) error { return errors.New("busy") }, func() { publish("retried", 0, 0) })
	publish("hurried", long, 0)
	publish("replayed", long, long)
	publish("dropped", long, long)
	complete(s.operator().StopDelayed(ctx, ops.ScanConfig{}, func(m ops.Delayed) bool {
		s.remember("summary of "+string(m.Message.Body), summarize(m))
		return true
	}))
}

// open lists the stopped messages, takes them out in each possible way, and reports where they go.
func (s stopped) open(ctx context.Context) {
	operator := s.operator()
	must(operator.ScanStopped(ctx, func(m ops.Delayed) bool {
		s.report("listed %q", m.Message.Body)
		s.compare("summary of "+string(m.Message.Body), summarize(m))
		return true
	}))
	only := func(state string) func(ops.Delayed) bool {
		return func(m ops.Delayed) bool { return string(m.Message.Body) == state }
	}
	complete(operator.DropStopped(ctx, "wrong", only("dropped")))
	complete(operator.ReplayStopped(ctx, ops.ReplayStoppedConfig{}, only("replayed")))
	complete(operator.ReplayStopped(ctx, ops.ReplayStoppedConfig{Now: true}, nil))
	s.consume(ctx, 2, long, s.receive, func() {})
	s.sweep()
}

func summarize(m ops.Delayed) string {
	return fmt.Sprintln(m.MessageID, m.Destination, m.Queue, m.Attempt, m.Sent.Unix(), m.NotBefore.UnixMilli())
}

func complete(result ops.Result, err error) { check(errors.Join(append(result.Errors, err)...)) }
