package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/rabbitladder/ladder"
)

// deadline measures the lateness of many messages that are due at the same time.
func deadline(ctx context.Context, l *lab) (_ *section, err error) {
	spread := pick(l, time.Second, 5*time.Second)
	messages := pick(l, 1_000, 20_000)
	ahead := pick(l, 2*time.Second, 5*time.Second)
	config := ladder.Config{Name: "deadline", Unit: 10 * time.Millisecond, MaxHoldingDelay: levelsOnly}
	exact, err := ladder.New(config)
	if err != nil {
		return nil, err
	}
	declared, err := ladderSystem(slackNone, config)
	if err != nil {
		return nil, err
	}
	config.Slack = 0.125
	slack, err := ladder.New(config)
	if err != nil {
		return nil, err
	}
	if err := with(l.url, declared.declare); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, with(l.url, declared.remove)) }()
	arriving, err := openSink(l.url)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, arriving.close()) }()

	variants := []struct {
		name   string
		ladder *ladder.Ladder
		jitter time.Duration
	}{
		{"one instant", exact, 0},
		{"one instant, slack 12.5 %", slack, 0},
		{fmt.Sprintf("instants spread over %s", spread), exact, spread},
	}
	drained, late := new(runs), make(map[string][]time.Duration)
	if err := interleaved(pick(l, 1, 2), variants, func(v struct {
		name   string
		ladder *ladder.Ladder
		jitter time.Duration
	},
	) error {
		needed, last, sample, err := allDueAt(ctx, l, v.ladder, arriving, messages, ahead, v.jitter)
		if err != nil {
			return fmt.Errorf("%s: %w", v.name, err)
		}
		ahead = needed
		drained.add(v.name, last.Seconds())
		late[v.name] = append(late[v.name], sample...)
		l.say("%-28s the last after %.1f s", v.name, last.Seconds())
		return nil
	}); err != nil {
		return nil, err
	}
	t := table{columns: []string{"", "the last after the first instant, s", "to one instant", "p50, ms", "p90, ms", "p99, ms", "max, ms", "early", "messages"}}
	for _, v := range variants {
		sample := late[v.name]
		slices.Sort(sample)
		t.rows = append(t.rows, append([]string{v.name, number(drained.median(v.name)), number(drained.ratio(v.name, variants[0].name))}, describe(sample)...))
	}
	return &section{
		title: "One deadline",
		text: fmt.Sprintf("%d messages are due at the same instant, up to %s after the start of the batch that publishes them, on quorum queues. "+
			"Lateness counts from the requested time.", messages, ahead),
		tables: []table{t},
	}, nil
}

// allDueAt publishes messages that are due at one instant, or up to jitter later. It returns last,
// the time from the instant until the last message arrived, and the lateness of each. The instant
// is ahead of the start of publishing. If publishing takes longer than that, allDueAt starts over
// with twice the time, and returns the final value as needed.
func allDueAt(
	ctx context.Context, l *lab, of *ladder.Ladder, arriving *sink, messages int, ahead, jitter time.Duration,
) (needed, last time.Duration, late []time.Duration, err error) {
	publisher, err := ladder.NewPublisher(of, ladder.PublisherConfig{Connection: &ladder.Connection{URLs: []string{l.url}}})
	if err != nil {
		return 0, 0, nil, err
	}
	defer func() { err = errors.Join(err, publisher.Close(context.WithoutCancel(ctx))) }()
	if err := publisher.Ping(ctx); err != nil {
		return 0, 0, nil, err
	}
	for ; ; ahead *= 2 {
		instant := time.Now().Add(ahead)
		batch := make([]ladder.Message, messages)
		for i := range batch {
			due := instant
			if jitter > 0 {
				due = due.Add(rand.N(jitter))
			}
			batch[i] = ladder.Message{Destination: destination, At: due, Publishing: stamped(due, 0)}
		}
		if err := publisher.PublishBatch(ctx, batch); err != nil {
			return 0, 0, nil, err
		}
		inTime := time.Now().Before(instant)
		late = late[:0]
		if err := arriving.take(ctx, func(body []byte, at time.Time) bool {
			due, _ := unstamp(body)
			late = append(late, at.Sub(due))
			last = at.Sub(instant)
			return len(late) < messages
		}); err != nil {
			return 0, 0, nil, err
		}
		if inTime {
			return ahead, last, late, nil
		}
		l.say("publishing %d messages took longer than %s: again with twice the time", messages, ahead)
	}
}
