package main

import (
	"context"
	"os"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/timer"
)

type timers struct {
	*part
	*timer.Timers
	pool *pgxpool.Pool
}

func newTimers(ctx context.Context, p *part) timers {
	p.destination = "reminders"
	t := timers{p, must(timer.New(timer.Config{Schema: os.Getenv("LADDER_SCHEMA")})), must(pgxpool.New(ctx, os.Getenv("LADDER_DATABASE")))}
	check(t.Migrate(ctx, t.pool))
	return t
}

// leave leaves a timer in the outbox, waiting timers, and the record of a handled message.
func (t timers) leave(ctx context.Context) {
	t.schedule(ctx, "outbox", 0, 0)
	refusing := must(ladder.NewPublisher(t.ladder, ladder.PublisherConfig{Connection: t.connection, MaxMessageBytes: 1}))
	running, stop := context.WithTimeout(ctx, patience)
	defer stop()
	check(must(t.NewRelay(t.pool, refusing, timer.RelayConfig{Observer: onFailure{call: stop}})).Run(running))
	check(refusing.Close(ctx))

	t.schedule(ctx, "due", 0, 0)
	t.schedule(ctx, "waiting", short, short)
	t.schedule(ctx, "move", long, 0)
	t.schedule(ctx, "cancel", long, long)
	t.schedule(ctx, "replace", long, long)
	t.firstTime(ctx, *left)
}

// open reports each timer, and leaves none.
func (t timers) open(ctx context.Context) {
	t.list(ctx, "listed")
	t.report("replaced: %t", t.schedule(ctx, "replace", long, long).Replaced)
	t.report("%s", must(t.Move(ctx, t.pool, t.destination, "move", time.Now())))
	t.report("first time: %t for a handled message, %t for another", t.firstTime(ctx, *opened), t.firstTime(ctx, "not "+*opened))

	running, stop := context.WithCancel(ctx)
	var relaying sync.WaitGroup
	t.consume(ctx, 4, long, t.receive, func() {
		relaying.Go(func() { check(must(t.NewRelay(t.pool, t.publisher, timer.RelayConfig{})).Run(running)) })
	})
	stop()
	relaying.Wait()

	for _, key := range []string{"cancel", "replace"} {
		t.report("%s %q", must(t.Cancel(ctx, t.pool, t.destination, key)), key)
	}
	t.list(ctx, "the database holds")
	t.sweep()
}

func (t timers) schedule(ctx context.Context, key string, delay, due time.Duration) timer.Scheduled {
	scheduled := must(t.Schedule(ctx, t.pool, timer.Timer{
		Destination: t.destination, Key: key, Delay: delay, ContentType: "text/plain", Body: []byte(key),
		Headers: map[string]string{"round": *left, headerDue: time.Now().Add(due).Format(time.RFC3339Nano)},
	}))
	t.remember(key, scheduled.MessageID)
	return scheduled
}

func (t timers) list(ctx context.Context, verb string) {
	for _, entry := range must(t.List(ctx, t.pool, t.destination, timer.ListOptions{})) {
		if entry.Attempts > 0 && entry.Error != "" {
			t.report("%s %q with an error", verb, entry.Key)
		} else {
			t.report("%s %q", verb, entry.Key)
		}
	}
}

func (t timers) firstTime(ctx context.Context, id string) bool {
	tx := must(t.pool.Begin(ctx))
	first := must(t.FirstTime(ctx, tx, t.queue, id))
	check(tx.Commit(ctx))
	return first
}

type onFailure struct {
	timer.NopObserver
	call func()
}

func (o onFailure) TimerFailed(string, error) { o.call() }
