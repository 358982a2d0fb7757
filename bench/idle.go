package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/version"
)

// An idler is a group of consumers, behind a proxy that counts their calls.
type idler struct {
	name    string
	proxy   *proxy
	first   time.Duration // to start the first time; 0 if that makes no difference
	took    time.Duration // to start
	started traffic

	window   time.Duration
	from, to traffic // at the begin and the end of the window
	written  string  // KB per second in the broker's metadata store
	usage    usage
}

func (i *idler) perSecond(n int) float64 { return float64(n) / i.window.Seconds() }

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

// idle measures what many consumers cost while no message comes, in one process and in many.
func idle(ctx context.Context, l *lab) (*section, error) {
	const queuesPerProcess = 3
	count, processes := pick(l, 10, 500), pick(l, 2, 200)
	// A new connection renews the ladder's bindings within a minute. The window is long, because some
	// calls are rare.
	settle, window := pick(l, 0, time.Minute), pick(l, 500*time.Millisecond, 2*time.Minute)
	ours, err := ladder.New(ladder.Config{Name: "idle", Levels: pick(l, 4, ladder.DefaultLevels)})
	if err != nil {
		return nil, err
	}
	queues := make([]string, count)
	for i := range queues {
		queues[i] = "idle." + strconv.Itoa(i)
	}
	inOneProcess := func(url string) (all []ladder.ConsumerConfig) {
		shared := quietly(url)
		for _, queue := range queues {
			all = append(all, ladder.ConsumerConfig{Connection: shared, Queue: queue})
		}
		return all
	}
	inManyProcesses := func(url string) (all []ladder.ConsumerConfig) {
		for range processes {
			own := quietly(url)
			for _, queue := range queues[:queuesPerProcess] {
				all = append(all, ladder.ConsumerConfig{Connection: own, Queue: queue, Destinations: []string{queue}})
			}
		}
		return all
	}
	bare, consumers := &idler{name: "amqp091-go", window: window / 10}, &idler{name: "Consumer", window: window}
	fleet := &idler{name: fmt.Sprintf("Consumer, %d processes", processes), window: window}
	idlers := []*idler{bare, consumers, fleet}
	if err := l.inVHost(ctx, "idle", func(url string) (err error) {
		if err := with(url, func(ch *amqp.Channel) error { return declareClassic(ch, queues) }); err != nil {
			return err
		}
		// The first usage comes before any consumer, because the runtime keeps their stacks for a while.
		nothing := usageAbove(usage{})
		for _, i := range idlers {
			if i.proxy, err = newProxy(ctx, url, 0); err != nil {
				return err
			}
			defer i.proxy.close() //nolint:gocritic // the proxies are used after the loop
		}
		if err := bare.runBare(ctx, l, queues, nothing); err != nil {
			return err
		}
		began := time.Now()
		if err := whileConsuming(ctx, ours, inOneProcess(url), func([]*ladder.Consumer) error { consumers.first = time.Since(began); return nil }); err != nil {
			return fmt.Errorf("first start: %w", err)
		}
		if err := consumers.run(ctx, l, ours, inOneProcess(consumers.proxy.url), settle, nothing); err != nil {
			return err
		}
		return fleet.run(ctx, l, ours, inManyProcesses(fleet.proxy.url), settle, nothing)
	}); err != nil {
		return nil, err
	}
	return &section{
		title: "Idle consumers",
		text: fmt.Sprintf("One process consumes %d empty classic queues, which exist already. The first time, the Consumers also declare the "+
			"ladder, and their entry queues and failed queues. In the last row, %d Connections stand for as many processes. Each consumes "+
			"the same %d queues, with one destination for each queue. A proxy counts the methods that the client sends, and the channels "+
			"that the broker closes with an error; heartbeats are not calls. The metadata is what the broker appends to Khepri's log. "+
			"The Consumers' time at rest begins %s after the start and lasts %s. "+
			"amqp091-go alone has a channel for each queue and subscribes to one after another. Goroutines and memory include those "+
			"of the proxy, which has four goroutines for each connection.", count, processes, queuesPerProcess, settle, window),
		tables: idleTables(idlers),
		targets: []target{
			{what: "calls per second", got: consumers.perSecond(consumers.to.calls - consumers.from.calls), want: 50, atMost: true},
			{what: "channels opened at rest", got: float64(consumers.to.channels - consumers.from.channels), want: 0, atMost: true},
			{what: "errors per queue in a start", got: float64(consumers.started.refusals) / float64(count), want: 1, atMost: true},
		},
	}, nil
}

func idleTables(idlers []*idler) []table {
	starting := table{caption: "The start", columns: []string{"", "seconds", "calls", "errors in the broker's log", "seconds the first time"}}
	resting := table{caption: "At rest", columns: []string{
		"", "calls per second", "metadata written, KB per second", "channels opened per second", "errors per second",
		"connections opened in all", "goroutines", "heap, MB", "stacks, MB",
	}}
	for _, i := range idlers {
		firstTime := "–"
		if i.first > 0 {
			firstTime = number(i.first.Seconds())
		}
		starting.rows = append(starting.rows, []string{
			i.name, number(i.took.Seconds()), strconv.Itoa(i.started.calls), strconv.Itoa(i.started.refusals), firstTime,
		})
		resting.rows = append(resting.rows, []string{
			i.name, number(i.perSecond(i.to.calls - i.from.calls)), i.written, number(i.perSecond(i.to.channels - i.from.channels)),
			number(i.perSecond(i.to.refusals - i.from.refusals)), strconv.Itoa(i.to.connections),
			strconv.Itoa(i.usage.goroutines), number(i.usage.heap), number(i.usage.stacks),
		})
	}
	return []table{starting, resting}
}

// runBare measures subscriptions of amqp091-go.
func (i *idler) runBare(ctx context.Context, l *lab, queues []string, baseline usage) (err error) {
	began := time.Now()
	conn, err := amqp.Dial(i.proxy.url)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	if err := subscribeAll(conn, queues); err != nil {
		return err
	}
	return i.watch(ctx, l, began, 0, baseline)
}

// run measures Consumers.
func (i *idler) run(ctx context.Context, l *lab, ours *ladder.Ladder, configs []ladder.ConsumerConfig, settle time.Duration, baseline usage) error {
	began := time.Now()
	return whileConsuming(ctx, ours, configs, func(running []*ladder.Consumer) error {
		err := i.watch(ctx, l, began, settle, baseline)
		for _, c := range running { // consumers that have stopped would be cheap, too
			err = cmp.Or(err, c.Healthy())
		}
		return err
	})
}

// watch records a start that has just ended, lets the consumers settle, and measures them at rest.
func (i *idler) watch(ctx context.Context, l *lab, began time.Time, settle time.Duration, baseline usage) error {
	i.took, i.started = time.Since(began), i.proxy.traffic()
	l.say("%s: started in %.1f s", i.name, i.took.Seconds())
	if err := await.Sleep(ctx, settle); err != nil {
		return err
	}
	before, err := readMetadataLog(ctx, l.broker)
	if err != nil {
		return err
	}
	i.from = i.proxy.traffic()
	if err := await.Sleep(ctx, i.window); err != nil {
		return err
	}
	i.to = i.proxy.traffic()
	after, err := readMetadataLog(ctx, l.broker)
	i.usage, i.written = usageAbove(baseline), "–"
	if after.bytes > 0 {
		i.written = number((after.bytes - before.bytes) / (after.milliseconds - before.milliseconds))
	}
	return err
}

// A metadataLog says how many bytes a broker has appended to Khepri's log, at a time on its clock.
type metadataLog struct{ bytes, milliseconds float64 }

// readMetadataLog returns the zero value if bench cannot control the broker, or if the broker is
// older than 4.2, which made Khepri the default.
func readMetadataLog(ctx context.Context, broker *brokertest.Broker) (log metadataLog, err error) {
	if !broker.CanControl() || !version.AtLeast(broker.Version(), 4, 2, 0) {
		return log, nil
	}
	answer, err := broker.Ctl(ctx, "eval", `#{bytes_written := Bytes} = ra_counters:overview(ra_coordination_log_wal),
		lists:flatten(io_lib:format("~b ~b", [Bytes, os:system_time(millisecond)])).`)
	if err != nil {
		return log, err
	}
	if _, err := fmt.Sscan(strings.Trim(strings.TrimSpace(answer), `"`), &log.bytes, &log.milliseconds); err != nil {
		return log, fmt.Errorf("the broker's answer is not two numbers: %q: %w", answer, err)
	}
	return log, nil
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
