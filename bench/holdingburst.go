package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

const (
	burstQueue = "bench.burst"
	// bystanderRate is the number of messages per second for all bystanders together.
	bystanderRate = 80
	// longestBystanderDelay is in whole seconds, which the levels of a default ladder don't round.
	longestBystanderDelay = 4
)

// A crowd is a burst of messages for one destination, and the destinations that stand by.
type crowd struct {
	messages int
	// ahead is the time from the first publish until all messages of the burst are due.
	ahead      time.Duration
	bystanders []string
}

// An aftermath has the effects of one burst.
type aftermath struct {
	drained time.Duration     // from the due time until the last message of the burst arrived
	late    [][]time.Duration // for each bystander, the lateness of its messages
}

// holdingBurst measures how late a burst makes the messages of other destinations, in holding
// queues and in the levels.
func holdingBurst(ctx context.Context, l *lab) (*section, error) {
	s := &section{title: "Other destinations beside a burst", text: needsHolding}
	if !l.holds {
		return s, nil
	}
	ours, err := ladder.New(ladder.Config{})
	if err != nil {
		return nil, err
	}
	c := crowd{messages: pick(l, 1_000, 50_000), ahead: pick(l, 5*time.Second, 12*time.Second), bystanders: destinationsApart(ours)}
	queues := append([]string{burstQueue}, c.bystanders...)
	held, err := heldSystem(heldIs, ours, queues)
	if err != nil {
		return nil, err
	}
	levels, err := queuesSystem(levelsIs, ours, queues)
	if err != nil {
		return nil, err
	}
	systems := []*system{held, levels}
	rounds := pick(l, 1, 2)
	var drained runs
	late := map[string][][]time.Duration{}
	for _, of := range systems {
		late[of.name] = make([][]time.Duration, len(c.bystanders))
	}
	if err := interleaved(rounds, systems, func(of *system) error {
		after, err := c.measure(ctx, l.url, of)
		if err != nil {
			return fmt.Errorf("%s: %w", of.name, err)
		}
		drained.add(of.name, after.drained.Seconds())
		for i, sample := range after.late {
			late[of.name][i] = append(late[of.name][i], sample...)
		}
		worst := slices.Max(slices.Concat(after.late...))
		l.say("%-16s the burst took %.1f s, others were up to %.1f s late", of.name, after.drained.Seconds(), worst.Seconds())
		return nil
	}); err != nil {
		return nil, err
	}

	sharer := slices.Index(ours.HoldingQueues(), ours.HoldingQueue(burstQueue))
	others := table{caption: "the other destinations", columns: []string{"", "p50, ms", "p90, ms", "p99, ms", "max, ms", "early", "messages"}}
	itself := table{caption: "the burst", columns: []string{"", "the last after the due time, s", "lowest", "highest"}}
	p99 := map[string]float64{}
	for _, of := range systems {
		each := late[of.name]
		row := func(group string, samples ...[]time.Duration) []time.Duration {
			sorted := slices.Sorted(slices.Values(slices.Concat(samples...)))
			others.rows = append(others.rows, append([]string{of.name + ", " + group}, describe(sorted)...))
			return sorted
		}
		p99[of.name] = milliseconds(percentile(row("all "+strconv.Itoa(len(each)), each...), 0.99))
		row("the one with the burst's holding queue", each[sharer])
		row("the rest", slices.Concat(each[:sharer], each[sharer+1:])...)
		low, high := drained.spread(of.name)
		itself.rows = append(itself.rows, []string{of.name, number(drained.median(of.name)), number(low), number(high)})
	}
	s.text = fmt.Sprintf("%d messages for one queue are due at the same instant, %s after the first is published to a default ladder. "+
		"The levels round their delays up to whole seconds. %d other queues have one holding queue each, so one of them shares that of "+
		"the burst. Together they get %d messages per second with delays of 1 to %d whole seconds, from when the burst is confirmed until "+
		"its last message has arrived. The first table has their messages of %d rounds.",
		c.messages, c.ahead, len(c.bystanders), bystanderRate, longestBystanderDelay, rounds)
	s.tables = []table{others, itself}
	s.targets = []target{{what: "p99 of all other destinations, held to that in the levels", got: p99[heldIs] / p99[levelsIs], want: 1, atMost: true}}
	return s, nil
}

// measure declares a system, sends the burst and the bystanders' messages through it, and removes
// it.
func (c crowd) measure(ctx context.Context, url string, of *system) (after aftermath, err error) {
	if err := with(url, of.declare); err != nil {
		return after, err
	}
	defer func() { err = errors.Join(err, with(url, of.remove)) }()
	burst, err := openSinkOf(url, burstQueue)
	if err != nil {
		return after, err
	}
	defer func() { err = errors.Join(err, burst.close()) }()
	bystanders, err := openSinks(url, c.bystanders)
	if err != nil {
		return after, err
	}
	defer func() { err = errors.Join(err, bystanders.close()) }()

	due := time.Now().Add(c.ahead)
	if err := with(url, func(ch *amqp.Channel) error { return c.sendBurst(ctx, ch, of, due) }); err != nil {
		return after, err
	}

	log := &arrivalLog{late: make([][]time.Duration, len(c.bystanders))}
	drained := make(chan struct{})
	errComplete := errors.New("all messages have arrived")
	err = together(ctx,
		func(ctx context.Context) error { return bystanders.take(ctx, log.record) },
		func(ctx context.Context) error {
			defer close(drained)
			arrived := 0
			return burst.take(ctx, func(_ []byte, at time.Time) bool {
				arrived++
				after.drained = at.Sub(due)
				return arrived < c.messages
			})
		},
		func(ctx context.Context) error {
			return with(url, func(ch *amqp.Channel) error {
				sent, err := c.sendBystanders(ctx, ch, of, drained)
				if err != nil {
					return err
				}
				return cmp.Or(log.await(ctx, sent), errComplete)
			})
		})
	if !errors.Is(err, errComplete) {
		return after, err
	}
	after.late = log.late
	if earliest := slices.Min(slices.Concat(after.late...)); earliest < 0 {
		return after, fmt.Errorf("a message was %v early", -earliest)
	}
	return after, nil
}

// sendBurst publishes the burst. It fails if that takes until the burst is due.
func (c crowd) sendBurst(ctx context.Context, ch *amqp.Channel, of *system, due time.Time) error {
	sent := 0
	return stream(ctx, ch, window, func() (letter, bool, error) {
		if sent == c.messages {
			return letter{}, false, nil
		}
		delay := time.Until(due)
		if delay <= 0 {
			return letter{}, false, fmt.Errorf("only %d messages of the burst were published in %s: use an idle machine", sent, c.ahead)
		}
		sent++
		next, err := of.letterTo(burstQueue, delay, 0)
		return next, true, err
	})
}

// sendBystanders publishes to each bystander in turn until stop is closed, and returns the number
// of messages. The number in a message's body is the index of its bystander.
func (c crowd) sendBystanders(ctx context.Context, ch *amqp.Channel, of *system, stop <-chan struct{}) (sent int, err error) {
	random := rand.New(rand.NewPCG(5, 6))
	start := time.Now()
	err = stream(ctx, ch, window, func() (letter, bool, error) {
		at := start.Add(time.Duration(sent) * time.Second / bystanderRate)
		select {
		case <-stop:
			return letter{}, false, nil
		case <-time.After(time.Until(at)):
		}
		i := sent % len(c.bystanders)
		sent++
		delay := time.Duration(1+random.IntN(longestBystanderDelay)) * time.Second
		next, err := of.letterTo(c.bystanders[i], delay, uint32(i))
		return next, true, err
	})
	return sent, err
}

// letterTo returns a stamped message for one of the system's queues.
func (s *system) letterTo(queue string, delay time.Duration, n uint32) (letter, error) {
	exchange, key, err := s.routeTo(delay, queue)
	return letter{exchange: exchange, key: key, mandatory: s.mandatory, publishing: s.message(delay, n)}, err
}

// An arrivalLog collects the lateness of each bystander's messages. It is safe for concurrent use.
type arrivalLog struct {
	mu      sync.Mutex
	late    [][]time.Duration
	arrived int
}

// record adds a message. It always asks for more, because the sender decides when to stop.
func (a *arrivalLog) record(body []byte, at time.Time) (more bool) {
	due, i := unstamp(body)
	a.mu.Lock()
	defer a.mu.Unlock()
	a.late[i] = append(a.late[i], at.Sub(due))
	a.arrived++
	return true
}

// await waits until a number of messages has arrived.
func (a *arrivalLog) await(ctx context.Context, messages int) error {
	for {
		a.mu.Lock()
		arrived := a.arrived
		a.mu.Unlock()
		if arrived >= messages {
			return nil
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(50 * time.Millisecond):
		}
	}
}
