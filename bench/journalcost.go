package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

const (
	withJournal, withoutJournal = "with", "without"
	costQueue, idleQueue        = "bench.noted", "bench.idle"

	// The comparison ends when its margin is costMargin after leastBlocks or more, or after costTime.
	costMargin, leastBlocks, costTime = 0.01, 20, 2 * time.Minute
)

// addJournalCost compares retries with and without the journal, and adds the result to a section.
func addJournalCost(ctx context.Context, l *lab, s *section, config ladder.Config, connection *ladder.Connection) error {
	plain, plainErr := ladder.New(config)
	config.Journal = true
	noting, notingErr := ladder.New(config)
	if err := errors.Join(plainErr, notingErr); err != nil {
		return err
	}
	operator, err := ops.New(ops.Config{Ladder: noting, Connection: connection})
	if err != nil {
		return err
	}
	defer operator.Close()
	if err := operator.Declare(ctx, ops.ConsumerObjects{Queue: costQueue}, ops.ConsumerObjects{Queue: idleQueue}); err != nil {
		return err
	}
	messages, ladders := pick(l, 5, 200), map[string]*ladder.Ladder{withJournal: noting, withoutJournal: plain}
	consumer := ladder.ConsumerConfig{
		Connection: connection, Queue: costQueue, Passive: true,
		Retry: ladder.ExponentialBackoff{Initial: config.Unit, Max: config.Unit, Jitter: -1},
	}
	var measured runs
	var ratios []float64
	if err := keepingJournalOpen(ctx, noting, connection, func() (err error) {
		ratios, err = inBlocks(l, &measured, func(variant string) (float64, error) { return retryRate(ctx, ladders[variant], consumer, messages) })
		return err
	}); err != nil {
		return err
	}
	notes := len(measured.results[withJournal]) * messages * attempts
	if err := requireNotes(ctx, operator, notes); err != nil {
		return err
	}
	ratio, margin := geometricMean(ratios)
	s.text += fmt.Sprintf("\n\nThe journal is measured with one hop, which gives the most notes per second. Runs of %d messages take turns on one queue, "+
		"in %d blocks of four: without, with, with, without. The ratio is the geometric mean of the blocks, and its margin is that of 95 %% confidence. "+
		"The journal has got all %d notes.", messages, len(ratios), notes)
	s.tables = append(s.tables, table{
		caption: "With the journal",
		columns: []string{"", "attempts per second without", "with", "ratio", "margin, %"},
		rows: [][]string{{
			"one hop", number(measured.median(withoutJournal)), number(measured.median(withJournal)),
			strconv.FormatFloat(ratio, 'f', 3, 64), number(100 * margin),
		}},
	})
	s.targets = append(s.targets, target{what: "retries with the journal to those without", got: ratio, want: 0.97})
	return nil
}

// inBlocks returns the ratios of many short blocks of runs. One run varies by more than the journal
// costs. The order within a block cancels a drift of the machine, and the blocks average out the rest.
func inBlocks(l *lab, measured *runs, rate func(variant string) (float64, error)) (ratios []float64, err error) {
	for began := time.Now(); ; {
		took := map[string]float64{} // seconds for each attempt
		if err := interleaved(2, []string{withoutJournal, withJournal}, func(variant string) error {
			r, err := rate(variant)
			measured.add(variant, r)
			took[variant] += 1 / r
			return err
		}); err != nil {
			return nil, err
		}
		ratios = append(ratios, took[withoutJournal]/took[withJournal])
		ratio, margin := geometricMean(ratios)
		if len(ratios)%10 == 0 {
			l.say("journal, %3d blocks: %.3f ± %.1f %%", len(ratios), ratio, 100*margin)
		}
		if l.quick || len(ratios) >= leastBlocks && margin <= costMargin || time.Since(began) > costTime {
			return ratios, nil
		}
	}
}

// keepingJournalOpen calls f while an idle consumer shares the journal's connection. Otherwise each
// short run would measure how that is opened. All notes are sent when it returns.
func keepingJournalOpen(ctx context.Context, l *ladder.Ladder, connection *ladder.Connection, f func() error) error {
	idle, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: connection, Queue: idleQueue, Passive: true})
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- idle.Run(ctx, func(context.Context, *ladder.Delivery) error { return nil }) }()
	select {
	case <-idle.Ready():
	case err := <-ended:
		return errors.Join(err, ctx.Err())
	}
	err = f()
	stop()
	return errors.Join(err, <-ended)
}

// requireNotes returns an error unless the journal has a note for each attempt, and no waiting retry.
func requireNotes(ctx context.Context, operator *ops.Operator, want int) error {
	j, err := operator.JournalReader(time.Time{}).Read(ctx)
	if err != nil {
		return err
	}
	got := 0
	for n := range j.History(ops.Query{}) {
		if n.Kind == ops.NoteRetried || n.Kind == ops.NoteSucceeded {
			got++
		}
	}
	if waiting := countRetries(j); got != want || waiting > 0 {
		return fmt.Errorf("the journal has %d notes for %d attempts, and lists %d retries after the last; %d notes were dropped", got, want, waiting, j.Dropped)
	}
	return nil
}
