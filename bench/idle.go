package main

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

// An idler is the consumers of one library, behind a proxy that counts their calls.
type idler struct {
	name     string
	proxy    *proxy
	took     time.Duration // to start
	started  traffic
	from, to traffic // at the begin and the end of the window
	usage    usage
}

// A usage is what this process holds.
type usage struct {
	goroutines   int
	heap, stacks float64 // MB
}

// usageAbove returns the usage after a garbage collection, less an earlier one.
func usageAbove(earlier usage) usage {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return usage{runtime.NumGoroutine() - earlier.goroutines, float64(m.HeapAlloc)/1e6 - earlier.heap, float64(m.StackInuse)/1e6 - earlier.stacks}
}

// idle measures what many consumers in one process cost while no message comes.
func idle(ctx context.Context, l *lab) (*section, error) {
	// The window is long, because some calls are rare.
	count, settle, window := pick(l, 10, 500), pick(l, 0, 5*time.Second), pick(l, time.Second, time.Minute)
	ours, err := ladder.New(ladder.Config{Name: "idle", Levels: pick(l, 4, ladder.DefaultLevels)})
	if err != nil {
		return nil, err
	}
	queues := make([]string, count)
	for i := range queues {
		queues[i] = "idle." + strconv.Itoa(i)
	}
	configs := func(url string) (all []ladder.ConsumerConfig) {
		shared := quietly(url)
		for _, queue := range queues {
			all = append(all, ladder.ConsumerConfig{Connection: shared, Queue: queue})
		}
		return all
	}
	bare, consumers := &idler{name: "amqp091-go"}, &idler{name: "Consumer"}
	idlers := []*idler{bare, consumers}
	var first time.Duration
	if err := l.inVHost(ctx, "idle", func(url string) (err error) {
		if err := with(url, func(ch *amqp.Channel) error { return declareClassic(ch, queues) }); err != nil {
			return err
		}
		// The first usage comes before any consumer, because the runtime keeps their stacks for a while.
		nothing := usageAbove(usage{})
		if bare.proxy, err = newProxy(ctx, url, 0); err != nil {
			return err
		}
		defer bare.proxy.close()
		if consumers.proxy, err = newProxy(ctx, url, 0); err != nil {
			return err
		}
		defer consumers.proxy.close()
		began := time.Now()
		conn, err := amqp.Dial(bare.proxy.url)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, conn.Close()) }()
		if err := subscribeAll(conn, queues); err != nil {
			return err
		}
		bare.took, bare.started, bare.usage = time.Since(began), bare.proxy.traffic(), usageAbove(nothing)
		withBare := usageAbove(usage{})

		began = time.Now()
		if err := whileConsuming(ctx, ours, configs(url), func([]*ladder.Consumer) error { first = time.Since(began); return nil }); err != nil {
			return fmt.Errorf("first start: %w", err)
		}
		l.say("%d consumers, first start %6.1f s", count, first.Seconds())
		began = time.Now()
		return whileConsuming(ctx, ours, configs(consumers.proxy.url), func(running []*ladder.Consumer) error {
			consumers.took, consumers.started = time.Since(began), consumers.proxy.traffic()
			l.say("%d consumers, next start  %6.1f s", count, consumers.took.Seconds())
			if err := watch(ctx, idlers, settle, window); err != nil {
				return err
			}
			consumers.usage = usageAbove(withBare)
			for _, c := range running { // consumers that have stopped would be cheap, too
				if err := c.Healthy(); err != nil {
					return err
				}
			}
			return nil
		})
	}); err != nil {
		return nil, err
	}

	starting := table{caption: "The start", columns: []string{"", "seconds", "calls", "errors in the broker's log", "seconds the first time"}}
	resting := table{caption: "At rest", columns: []string{
		"", "calls per second", "channels opened per second", "errors per second", "connections opened in all", "goroutines", "heap, MB", "stacks, MB",
	}}
	perSecond := func(n int) float64 { return float64(n) / window.Seconds() }
	for _, i := range idlers {
		firstTime := "–"
		if i == consumers {
			firstTime = number(first.Seconds())
		}
		starting.rows = append(starting.rows, []string{
			i.name, number(i.took.Seconds()), strconv.Itoa(i.started.calls), strconv.Itoa(i.started.refusals), firstTime,
		})
		resting.rows = append(resting.rows, []string{
			i.name, number(perSecond(i.to.calls - i.from.calls)), number(perSecond(i.to.channels - i.from.channels)),
			number(perSecond(i.to.refusals - i.from.refusals)), strconv.Itoa(i.to.connections),
			strconv.Itoa(i.usage.goroutines), number(i.usage.heap), number(i.usage.stacks),
		})
	}
	return &section{
		title: fmt.Sprintf("%d idle consumers", count),
		text: fmt.Sprintf("One process consumes %d empty classic queues, which exist already. The first time, the Consumers also declare the "+
			"ladder, and their entry queues and failed queues. A proxy counts the methods that the client sends, and the channels "+
			"that the broker closes with an error; heartbeats are not calls. The time at rest begins %s after the start and lasts %s. "+
			"amqp091-go alone has a channel for each queue and subscribes to one after another. Goroutines and memory include those "+
			"of the proxy, which has four goroutines for each connection.", count, settle, window),
		tables: []table{starting, resting},
		targets: []target{
			{what: "calls per second", got: perSecond(consumers.to.calls - consumers.from.calls), want: 50, atMost: true},
			{what: "channels opened at rest", got: float64(consumers.to.channels - consumers.from.channels), want: 0, atMost: true},
			{what: "errors per queue in a start", got: float64(consumers.started.refusals) / float64(count), want: 1, atMost: true},
		},
	}, nil
}

// watch waits for the idlers to settle, and notes their traffic before and after the window.
func watch(ctx context.Context, idlers []*idler, settle, window time.Duration) error {
	for _, wait := range []time.Duration{settle, window} {
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		for _, i := range idlers {
			i.from, i.to = i.to, i.proxy.traffic()
		}
	}
	return nil
}

func declareClassic(ch *amqp.Channel, queues []string) error {
	for _, queue := range queues {
		if _, err := ch.QueueDeclare(queue, true, false, false, false, amqp.Table{argQueueType: string(ladder.Classic)}); err != nil {
			return err
		}
	}
	return nil
}

// subscribeAll consumes each queue on a channel of its own.
func subscribeAll(conn *amqp.Connection, queues []string) error {
	for _, queue := range queues {
		ch, err := conn.Channel()
		if err != nil {
			return err
		}
		if err := subscribe(ch, queue); err != nil {
			return err
		}
	}
	return nil
}
