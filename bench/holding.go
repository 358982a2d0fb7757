package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/wire"
)

// Names of the systems in the report.
const (
	heldIs            = "ladder, held"
	heldFourIs        = "ladder, held, four queues"
	heldByClientsIs   = "ladder, held, Publisher and Consumer"
	levelsIs          = "ladder, levels"
	nserviceBusFourIs = "NServiceBus copy, four queues"
	aloneIs           = "RabbitMQ alone"
)

// needsHolding is the text of a scenario that the broker is too old for.
const needsHolding = "Not measured: holding queues need RabbitMQ 4.4."

// heldSystem is like queuesSystem, but each message waits in the holding queue of its destination.
// It has the routing key and the properties that a Publisher gives it.
func heldSystem(name string, l *ladder.Ladder, queues []string) (*system, error) {
	s, err := queuesSystem(name, l, queues)
	if err != nil {
		return nil, err
	}
	s.add(l.Holding())
	s.mandatory = true
	s.routeTo = func(_ time.Duration, queue string) (exchange, key string, err error) {
		return l.HoldingQueue(queue), string(l.AppendKey(nil, 1, queue)), nil
	}
	s.stamp = func(msg *amqp.Publishing, due time.Time, delay time.Duration) {
		stampDeliveryTime(msg, due, delay)
		msg.Headers[ladder.HeaderNotBefore] = due.UnixMilli()
		msg.Expiration = strconv.FormatUint(ceiling(delay, time.Millisecond), 10)
		msg.MessageId = rand.Text()
		msg.Timestamp = time.Now()
	}
	return s, nil
}

// alone returns RabbitMQ 4.4 without a ladder: the sink itself holds each message until it is due.
func alone() *system {
	s := undelayed(ladder.Quorum)
	s.name = aloneIs
	s.stamp = stampDeliveryTime
	return s
}

func stampDeliveryTime(msg *amqp.Publishing, due time.Time, _ time.Duration) {
	msg.Headers = amqp.Table{wire.HeaderDeliveryTime: due.Add(time.Millisecond - 1).UnixMilli()}
}

// destinationsApart returns a destination for each of the ladder's holding queues, in their order.
func destinationsApart(l *ladder.Ladder) []string {
	holding := l.HoldingQueues()
	found := make([]string, len(holding))
	for n := 0; slices.Contains(found, ""); n++ {
		name := destination + "-" + strconv.Itoa(n)
		found[slices.Index(holding, l.HoldingQueue(name))] = name
	}
	return found
}

// holdingLoad has the delays that a default ladder holds, with capacityUnit in place of a second.
func holdingLoad(l *lab) load {
	load := usualLoad(l)
	load.longest = int64(ladder.DefaultMaxHoldingDelay / time.Second)
	load.leastWarmUp = pick(l, 0, 2*time.Second)
	load.window = pick(l, quickWindow, 4*time.Second)
	return load
}

// An entrant is a variant of the scenario holding.
type entrant struct {
	name string
	ours bool
	// base is the copy of NServiceBus's ladder that has as many receiving queues.
	base string
	// lead is added to each delay.
	lead time.Duration
	rate func() (float64, error)
}

// entrants returns the variants in the order of their turns. Those whose ratios have targets are
// neighbours, so that a drift of the machine affects them alike.
func entrants(ctx context.Context, l *lab, load load) ([]entrant, error) {
	ours, err := ladder.New(ladder.Config{Name: "holding", Unit: capacityUnit})
	if err != nil {
		return nil, err
	}
	one := []string{destination}
	four := destinationsApart(ours)[:4]
	held, err := heldSystem(heldIs, ours, one)
	if err != nil {
		return nil, err
	}
	heldFour, err := heldSystem(heldFourIs, ours, four)
	if err != nil {
		return nil, err
	}
	levels, err := queuesSystem(levelsIs, ours, one)
	if err != nil {
		return nil, err
	}
	bare := func(of *system, base string) entrant {
		rate := func() (float64, error) { return sustained(ctx, load, l.url, of) }
		return entrant{name: of.name, ours: of.ours, base: base, rate: rate}
	}
	byClients := func() (float64, error) { return sustainedByClients(ctx, l, load) }
	return []entrant{
		bare(alone(), nserviceBusIs),
		bare(heldFour, nserviceBusFourIs),
		bare(nserviceBusTo(nserviceBusFourIs, capacityUnit, four), nserviceBusFourIs),
		bare(held, nserviceBusIs),
		bare(nserviceBus(capacityUnit, ladder.Quorum), nserviceBusIs),
		{name: heldByClientsIs, ours: true, base: nserviceBusIs, lead: clientsLead, rate: byClients},
		bare(levels, nserviceBusIs),
		bare(kombu(capacityUnit, ladder.Quorum), nserviceBusIs),
	}, nil
}

// holding compares the capacity of the default route for short delays with that of the levels, of
// other ladders, and of RabbitMQ alone.
func holding(ctx context.Context, l *lab) (*section, error) {
	s := &section{title: "Capacity for delays of up to 15 minutes", text: needsHolding}
	if !l.holds {
		return s, nil
	}
	load := holdingLoad(l)
	all, err := entrants(ctx, l, load)
	if err != nil {
		return nil, err
	}
	rounds := pick(l, 1, 3)
	var measured runs
	if err := interleaved(rounds, all, func(e entrant) error {
		rate, err := e.rate()
		if err != nil {
			return fmt.Errorf("%s: %w", e.name, err)
		}
		measured.add(e.name, rate)
		l.say("%-36s %6.0f/s", e.name, rate)
		return nil
	}); err != nil {
		return nil, err
	}

	t := table{
		caption: fmt.Sprintf("median of %d", rounds),
		columns: []string{"", "messages per second", "lowest", "highest", "to NServiceBus", "to Kombu", "to RabbitMQ alone", "limit by the delay"},
	}
	f := figure{name: "holding", title: "Delays of up to 15 minutes", x: "messages per second, from publish to delivery"}
	meanDelay := time.Duration(1+load.longest) * capacityUnit / 2
	var closest float64
	for _, e := range all {
		rate := measured.median(e.name)
		low, high := measured.spread(e.name)
		limit := float64(load.onTheirWay) / (e.lead + meanDelay).Seconds()
		closest = max(closest, rate/limit)
		t.rows = append(t.rows, []string{
			e.name, number(rate), number(low), number(high), number(measured.ratio(e.name, e.base)),
			number(measured.ratio(e.name, kombuIs)), number(measured.ratio(e.name, aloneIs)), number(limit),
		})
		f.bars = append(f.bars, bar{name: e.name, value: rate, ours: e.ours})
	}
	slices.SortFunc(f.bars, func(a, b bar) int { return cmp.Compare(b.value, a.value) })
	s.text = fmt.Sprintf("The method is that of the capacity, with quorum queues. Delays are uniform over 1 to %d units of %s, %d messages "+
		"are on their way, and %s are measured. Held messages have all the properties that a Publisher sets, and the others have none "+
		"that they don't need. Four queues are four receiving queues, whose destinations have different holding queues. The ratio to "+
		"NServiceBus is to its copy with as many queues. RabbitMQ alone holds the messages in the receiving queue, so that is the limit. "+
		"The Publisher and the Consumer have default settings, and %d goroutines publish. Their delays are %s longer, because a "+
		"Publisher does not hold a message that falls due before it is sent.",
		load.longest, capacityUnit, load.onTheirWay, load.window, clientsCallers, clientsLead)
	s.tables = []table{t}
	s.figures = []figure{f}
	s.targets = []target{
		{what: "one queue to NServiceBus", got: measured.ratio(heldIs, nserviceBusIs), want: 2},
		{what: "four queues to NServiceBus", got: measured.ratio(heldFourIs, nserviceBusFourIs), want: 2.5},
		{what: "the rate that is closest to its limit by the delay, to that limit", got: closest, want: 0.75, atMost: true},
	}
	return s, nil
}

// holdingLateness compares the lateness of held messages with that in the levels, and with that in
// a queue per delay.
func holdingLateness(ctx context.Context, l *lab) (*section, error) {
	const perSecond = 500
	s := &section{title: "Lateness of held messages", text: needsHolding}
	if !l.holds {
		return s, nil
	}
	ours, err := ladder.New(ladder.Config{Name: "lateness", Unit: latenessUnit})
	if err != nil {
		return nil, err
	}
	held, err := heldSystem(heldIs, ours, []string{sinkName})
	if err != nil {
		return nil, err
	}
	levels, err := queuesSystem(levelsIs, ours, []string{sinkName})
	if err != nil {
		return nil, err
	}
	delays := latenessDelays(l)
	floor := ttlQueues(delays, ladder.Quorum)
	var measured runs
	if err := interleaved(pick(l, 1, 5), []*system{held, levels, floor}, func(of *system) error {
		late, _, err := steady(ctx, l, of, delays, perSecond)
		if err != nil {
			return fmt.Errorf("%s: %w", of.name, err)
		}
		slices.Sort(late)
		if of.ours && late[0] < 0 {
			return fmt.Errorf("%s: a message was %v early", of.name, -late[0])
		}
		p99 := milliseconds(percentile(late, 0.99))
		measured.add(of.name, p99)
		l.say("%-24s p99 %6.1f ms", of.name, p99)
		return nil
	}); err != nil {
		return nil, err
	}
	t := table{columns: []string{"", "p99, ms", "lowest", "highest", "to " + floor.name}}
	for _, name := range measured.names {
		low, high := measured.spread(name)
		t.rows = append(t.rows, []string{name, number(measured.median(name)), number(low), number(high), number(measured.ratio(name, floor.name))})
	}
	s.text = fmt.Sprintf("The method is that of the lateness, at %d messages per second.", perSecond)
	s.tables = []table{t}
	s.targets = []target{{what: "p99 of held messages to the floor's", got: measured.ratio(heldIs, floor.name), want: 1.5, atMost: true}}
	return s, nil
}
