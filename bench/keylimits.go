package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

const (
	merchantReplicas    = 3 // the consumers that call each merchant
	merchantRate        = 5 // calls a second
	merchantConcurrency = 2
	merchantWindow      = 10 * time.Second

	// A merchant tolerates as much as ladder.Limit allows for this number of replicas.
	toleratedCalls = merchantRate*int(merchantWindow/time.Second) + merchantReplicas
	toleratedOpen  = max(merchantConcurrency, merchantReplicas)

	// largeMerchant has the backlog. Each of the smallMerchants gets one message a second.
	largeMerchant  = "large"
	smallMerchants = 4
)

// A merchant is an endpoint with a limit on its rate and on its open requests.
type merchant struct {
	recent []time.Time // the accepted calls of the last merchantWindow
	open   int
}

// admit opens a request, unless the merchant answers 429.
func (m *merchant) admit(now time.Time) bool {
	m.recent = slices.DeleteFunc(m.recent, func(at time.Time) bool { return now.Sub(at) >= merchantWindow })
	if len(m.recent) == toleratedCalls || m.open == toleratedOpen {
		return false
	}
	m.recent = append(m.recent, now)
	m.open++
	return true
}

// A merchantsRun is the replicas of one variant, and the merchants that they call.
type merchantsRun struct {
	name     string
	keyLimit func(string) ladder.Limit
	backlog  int

	deliveries atomic.Int64 // of the backlog

	mu                sync.Mutex
	merchants         map[string]*merchant
	refused           int             // the calls that got a 429
	beyondConcurrency int             // the accepted calls that needed the tolerance for open requests
	waits             []time.Duration // of the small merchants' messages
	calls, handled    int             // of the backlog
	first, last       time.Time       // the starts of the backlog's accepted calls
}

// keyLimits compares a KeyLimit with a consumer that learns of a merchant's limit only from a 429.
func keyLimits(ctx context.Context, l *lab) (*section, error) {
	backlog := pick(l, 10, 1000)
	limit := ladder.Limit{Rate: ladder.Rate{Messages: merchantRate}, Concurrency: merchantConcurrency}
	runs := []*merchantsRun{
		{name: "only a Key", backlog: backlog},
		{name: "with a KeyLimit", backlog: backlog, keyLimit: func(string) ladder.Limit { return limit }},
	}
	t := table{columns: []string{
		"", "429s", "calls beside two others", "use of the rate, %", "deferrals per message", "others' p50, ms", "others' p99, ms",
	}}
	for _, r := range runs {
		if err := l.inVHost(ctx, "keys-limits", func(url string) error { return r.run(ctx, url) }); err != nil {
			return nil, fmt.Errorf("%s: %w", r.name, err)
		}
		t.rows = append(t.rows, r.row())
		l.say("%q", r.row())
	}
	return &section{
		title: "Merchants with limits",
		text: fmt.Sprintf("Three replicas call five merchants, and a call takes 200 ms. One merchant has a backlog of %d messages, ", backlog) +
			"and the others get one message a second each. Each merchant allows five calls a second and two open requests. " +
			"It tolerates 53 calls in ten seconds and a third open request, as a Limit requires for three replicas. " +
			"Beyond that it answers 429, and the handler returns UnavailableFor one second. " +
			"The use of the rate and the deferrals are those of the backlog.",
		tables: []table{t},
	}, nil
}

func (r *merchantsRun) row() []string {
	rate := float64(r.handled-1) / r.last.Sub(r.first).Seconds()
	deferrals := float64(r.deliveries.Load()) - float64(r.calls)
	waits := slices.Sorted(slices.Values(r.waits))
	return []string{
		r.name,
		whole(float64(r.refused)),
		whole(float64(r.beyondConcurrency)),
		number(100 * rate / merchantRate),
		number(deferrals / float64(r.handled)),
		number(milliseconds(percentile(waits, 0.5))),
		number(milliseconds(percentile(waits, 0.99))),
	}
}

func (r *merchantsRun) run(ctx context.Context, url string) error {
	l, err := ladder.New(ladder.Config{Levels: 10})
	if err != nil {
		return err
	}
	r.merchants = map[string]*merchant{}
	running, stop := context.WithCancel(ctx)
	defer stop()
	parts := []ladder.Part{ladder.Task(func(ctx context.Context) error {
		defer stop()
		return with(url, func(ch *amqp.Channel) error { return r.sendAndWait(ctx, ch) })
	})}
	for range merchantReplicas {
		consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
			Connection: &ladder.Connection{URLs: []string{url}, Logger: slog.New(slog.DiscardHandler)},
			Queue:      sinkName,
			Key:        r.key,
			KeyLimit:   r.keyLimit,
			Retry:      ladder.ExponentialBackoff{MaxAttempts: -1}, // the run waits for each message
		})
		if err != nil {
			return err
		}
		parts = append(parts, consumer.With(r.handle))
	}
	return ladder.Run(running, parts...)
}

func (r *merchantsRun) key(d *ladder.Delivery) string {
	if d.Type == largeMerchant {
		r.deliveries.Add(1)
	}
	return d.Type
}

// sendAndWait sends the backlog, and then the other messages for as long as the backlog needs at
// the full rate.
func (r *merchantsRun) sendAndWait(ctx context.Context, ch *amqp.Channel) error {
	if r.keyLimit != nil {
		time.Sleep(3 * time.Second) // new replicas wait this long for their share of a concurrency
	}
	send := func(merchant string) error {
		msg := stamped(time.Now(), 0)
		msg.Type = merchant
		return ch.PublishWithContext(ctx, "", sinkName, false, false, msg)
	}
	for range r.backlog {
		if err := send(largeMerchant); err != nil {
			return err
		}
	}
	others := smallMerchants * r.backlog / merchantRate
	tick := time.Tick(time.Second / smallMerchants)
	for i := 0; i < others && ctx.Err() == nil; i++ {
		if err := send(fmt.Sprint("small ", i%smallMerchants)); err != nil {
			return err
		}
		<-tick
	}
	for r.finished() < r.backlog+others && ctx.Err() == nil {
		<-tick
	}
	return ctx.Err()
}

func (r *merchantsRun) finished() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.handled + len(r.waits)
}

func (r *merchantsRun) handle(_ context.Context, d *ladder.Delivery) error {
	if !r.admit(d) {
		return ladder.UnavailableFor(errors.New("429"), time.Second)
	}
	time.Sleep(customerCallTime)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.merchants[d.Type].open--
	return nil
}

// admit records a call, and reports whether the merchant accepts it.
func (r *merchantsRun) admit(d *ladder.Delivery) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	m := r.merchants[d.Type]
	if m == nil {
		m = &merchant{}
		r.merchants[d.Type] = m
	}
	if d.Type == largeMerchant {
		r.calls++
	}
	if !m.admit(now) {
		r.refused++
		return false
	}
	if m.open > merchantConcurrency {
		r.beyondConcurrency++
	}
	if d.Type != largeMerchant {
		sent, _ := unstamp(d.Body)
		r.waits = append(r.waits, now.Sub(sent))
		return true
	}
	if r.handled == 0 {
		r.first = now
	}
	r.handled++
	r.last = now
	return true
}
