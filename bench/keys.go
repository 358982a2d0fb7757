package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

const (
	customerCallTime = 200 * time.Millisecond
	healthyInterval  = 100 * time.Millisecond
)

// A trouble describes what some customers of a shared queue do.
type trouble struct {
	name    string
	healthy int           // the number of the healthy customers' messages
	outage  time.Duration // for how long three customers fail
	// The busy customers send burst messages at once, in turn.
	busy, burst int
	unequal     bool // the burst follows Zipf's law instead: a few customers are large, and most are small
}

// burstCustomers returns the customer of each message of the burst.
func (t trouble) burstCustomers() []string {
	customers := make([]string, t.burst)
	zipf := rand.NewZipf(rand.New(rand.NewPCG(2, 2)), 1.1, 2, uint64(max(t.busy-1, 0)))
	for i := range customers {
		customer := i % t.busy
		if t.unequal {
			customer = int(zipf.Uint64())
		}
		customers[i] = fmt.Sprint("burst ", customer)
	}
	return customers
}

// A customersRun is one consumer under one trouble.
type customersRun struct {
	trouble
	keyed bool
	began time.Time

	deliveries atomic.Int64 // of the messages of troubled customers

	mu                   sync.Mutex
	waits                []time.Duration // of the healthy customers' messages
	failedCalls, handled int             // for troubled customers
	lastHandled          time.Duration
}

// keys measures how long healthy customers wait while others in their queue cause trouble.
func keys(ctx context.Context, l *lab) (*section, error) {
	troubles := pick(l, []trouble{{name: "a small burst", healthy: 5, busy: 1, burst: 20}}, []trouble{
		{name: "three fail for a minute", healthy: 700, outage: time.Minute},
		{name: "one sends 2,000 at once", healthy: 700, busy: 1, burst: 2000},
		{name: "twenty send 100 each", healthy: 700, busy: 20, burst: 2000},
		{name: "twenty unequal ones send 2,000", healthy: 700, busy: 20, burst: 2000, unequal: true},
		{name: "one sends 2,000, alone", busy: 1, burst: 2000},
		{name: "300 unequal ones send 2,000, alone", busy: 300, burst: 2000, unequal: true},
	})
	s := &section{
		title: "Many customers in one queue",
		text: "Ten handlers take 200 ms for a call. 198 healthy customers send ten messages a second together, for 70 s. " +
			"The three failing customers send five a second: one is down, one hangs for 5 s, and one asks for a wait of 10 s. " +
			"The handler returns plain errors without a key, and Unavailable with one. The last three columns are about the troubled customers.",
	}
	t := table{columns: []string{"", "healthy p50, ms", "healthy p99, ms", "failed calls", "deliveries per message", "done after, s"}}
	for _, of := range troubles {
		plain, keyed := &customersRun{trouble: of}, &customersRun{trouble: of, keyed: true}
		for _, r := range pick(l, []*customersRun{keyed}, []*customersRun{plain, keyed}) {
			if err := l.inVHost(ctx, "keys", func(url string) error { return r.run(ctx, url) }); err != nil {
				return nil, fmt.Errorf("%s: %w", of.name, err)
			}
			t.rows = append(t.rows, r.row())
			l.say("%q", r.row())
		}
		s.targets = append(s.targets, keyed.targets(plain)...)
	}
	s.tables = []table{t}
	return s, nil
}

// targets compares a run with a key to the same run without one.
func (r *customersRun) targets(plain *customersRun) []target {
	if r.healthy == 0 {
		return []target{{what: r.name + ": time with a key to time without", got: r.lastHandled.Seconds() / plain.lastHandled.Seconds(), want: 1.2, atMost: true}}
	}
	return []target{
		{what: r.name + ": p99 without a key to p99 with one", got: plain.wait(0.99) / r.wait(0.99), want: 50},
		{what: r.name + ": p99 with a key, ms", got: r.wait(0.99), want: 1000, atMost: true},
	}
}

func (r *customersRun) wait(p float64) float64 {
	return milliseconds(percentile(slices.Sorted(slices.Values(r.waits)), p))
}

func (r *customersRun) row() []string {
	name, deliveries := r.name+", no key", float64(r.failedCalls+r.handled)
	if r.keyed {
		name, deliveries = r.name+", with a key", float64(r.deliveries.Load())
	}
	return []string{
		name, number(r.wait(0.5)), number(r.wait(0.99)),
		whole(float64(r.failedCalls)), number(deliveries / float64(r.handled)), number(r.lastHandled.Seconds()),
	}
}

func (r *customersRun) run(ctx context.Context, url string) error {
	l, err := ladder.New(ladder.Config{Levels: 10})
	if err != nil {
		return err
	}
	config := ladder.ConsumerConfig{
		Connection: &ladder.Connection{URLs: []string{url}, Logger: slog.New(slog.DiscardHandler)}, Queue: sinkName,
	}
	if r.keyed {
		config.Key = func(d *ladder.Delivery) string {
			if !isHealthy(d) {
				r.deliveries.Add(1)
			}
			return d.Type
		}
	}
	consumer, err := ladder.NewConsumer(l, config)
	if err != nil {
		return err
	}
	running, stop := context.WithCancel(ctx)
	defer stop()
	return ladder.Run(running, consumer.With(r.handle), ladder.Task(func(ctx context.Context) error {
		defer stop()
		return with(url, func(ch *amqp.Channel) error { return r.sendAndWait(ctx, ch) })
	}))
}

func isHealthy(d *ladder.Delivery) bool { return d.Type[0] == '#' }

func (r *customersRun) sendAndWait(ctx context.Context, ch *amqp.Channel) error {
	r.mu.Lock()
	r.began = time.Now()
	r.mu.Unlock()
	customers, sent := r.burstCustomers(), 0
	for i, tick := 0, time.Tick(healthyInterval); ctx.Err() == nil; i++ {
		if i < r.healthy {
			customers = append(customers, fmt.Sprint("#", i%198))
			if r.outage > 0 && i%2 == 0 {
				customers = append(customers, []string{"down", "hangs", "429"}[i%3])
			}
		}
		for _, customer := range customers {
			msg := stamped(time.Now(), 0)
			msg.Type = customer
			if err := ch.PublishWithContext(ctx, "", sinkName, false, false, msg); err != nil {
				return err
			}
		}
		sent, customers = sent+len(customers), nil
		if r.finished() == sent {
			return nil
		}
		<-tick
	}
	return ctx.Err()
}

func (r *customersRun) finished() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.waits) + r.handled
}

func (r *customersRun) handle(_ context.Context, d *ladder.Delivery) (err error) {
	sent, _ := unstamp(d.Body)
	waited, took := time.Since(sent), customerCallTime
	r.mu.Lock()
	if !isHealthy(d) && time.Since(r.began) < r.outage {
		if err = errors.New("no answer"); r.keyed {
			err = ladder.UnavailableFor(err, map[string]time.Duration{"429": 10 * time.Second}[d.Type])
		}
		if d.Type == "hangs" {
			took = 5 * time.Second
		}
	}
	r.mu.Unlock()
	time.Sleep(took)
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case isHealthy(d):
		r.waits = append(r.waits, waited)
	case err != nil:
		r.failedCalls++
	default:
		r.handled, r.lastHandled = r.handled+1, time.Since(r.began)
	}
	return err
}
