package ladder_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"math/bits"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/route"
)

// Written by hand: the complete ladder with two levels.
func TestTopologyOfTwoLevels(t *testing.T) {
	t.Parallel()
	alternate := map[string]any{"alternate-exchange": "two.2x90s.unroutable"}
	exchanges := []ladder.Exchange{
		{Name: "two.2x90s.unroutable", Kind: "fanout", Internal: true},
		{Name: "two.2x90s.delivery", Kind: "topic", Arguments: alternate},
		{Name: "two.2x90s.level-00", Kind: "topic", Arguments: alternate},
		{Name: "two.2x90s.level-01", Kind: "topic", Arguments: alternate},
	}
	bindings := []ladder.Binding{
		{Source: "two.2x90s.unroutable", Destination: "two.2x90s.parking", Target: "queue"},
		{Source: "two.2x90s.level-00", Destination: "two.2x90s.level-00", Target: "queue", Key: "*.1.#"},
		{Source: "two.2x90s.level-00", Destination: "two.2x90s.delivery", Target: "exchange", Key: "*.0.#"},
		{Source: "two.2x90s.level-01", Destination: "two.2x90s.level-01", Target: "queue", Key: "1.#"},
		{Source: "two.2x90s.level-01", Destination: "two.2x90s.level-00", Target: "queue", Key: "0.1.#"},
		{Source: "two.2x90s.level-01", Destination: "two.2x90s.delivery", Target: "exchange", Key: "0.0.#"},
	}

	t.Run("quorum", func(t *testing.T) {
		t.Parallel()
		l := mustLadder(t, ladder.Config{Name: "two", Unit: 90 * time.Second, Levels: 2})
		assert.Equal(t, ladder.Topology{
			Exchanges: exchanges,
			Queues: []ladder.Queue{
				{Name: "two.2x90s.parking", Arguments: map[string]any{
					"x-queue-type":           "quorum",
					"x-queue-leader-locator": "balanced",
					"x-delivery-limit":       int64(math.MaxInt32),
				}},
				{Name: "two.2x90s.level-00", Arguments: map[string]any{
					"x-queue-type":           "quorum",
					"x-message-ttl":          int64(90_000),
					"x-dead-letter-exchange": "two.2x90s.delivery",
					"x-queue-leader-locator": "balanced",
					"x-delivery-limit":       int64(math.MaxInt32),
					"x-dead-letter-strategy": "at-least-once",
					"x-overflow":             "reject-publish",
				}},
				{Name: "two.2x90s.level-01", Arguments: map[string]any{
					"x-queue-type":           "quorum",
					"x-message-ttl":          int64(180_000),
					"x-dead-letter-exchange": "two.2x90s.level-00",
					"x-queue-leader-locator": "balanced",
					"x-delivery-limit":       int64(math.MaxInt32),
					"x-dead-letter-strategy": "at-least-once",
					"x-overflow":             "reject-publish",
				}},
			},
			Bindings: bindings,
		}, l.Topology())
	})

	t.Run("classic", func(t *testing.T) {
		t.Parallel()
		l := mustLadder(t, ladder.Config{Name: "two", Unit: 90 * time.Second, Levels: 2, QueueType: ladder.Classic})
		assert.Equal(t, ladder.Topology{
			Exchanges: exchanges,
			Queues: []ladder.Queue{
				{Name: "two.2x90s.parking", Arguments: map[string]any{"x-queue-type": "classic"}},
				{Name: "two.2x90s.level-00", Arguments: map[string]any{
					"x-queue-type":           "classic",
					"x-message-ttl":          int64(90_000),
					"x-dead-letter-exchange": "two.2x90s.delivery",
				}},
				{Name: "two.2x90s.level-01", Arguments: map[string]any{
					"x-queue-type":           "classic",
					"x-message-ttl":          int64(180_000),
					"x-dead-letter-exchange": "two.2x90s.level-00",
				}},
			},
			Bindings: bindings,
		}, l.Topology())
	})
}

func TestTopologySize(t *testing.T) {
	t.Parallel()
	for levels := 1; levels <= 39; levels++ {
		topology := mustLadder(t, ladder.Config{Unit: time.Millisecond, Levels: levels}).Topology()
		require.Len(t, topology.Exchanges, levels+2)
		require.Len(t, topology.Queues, levels+1)
		require.Len(t, topology.Bindings, levels*(levels+1)/2+levels+1)
	}
}

// The highest TTLs would not fit into 32 bits, and are near RabbitMQ's limit.
func TestTopologyOfMostLevelsIsAccepted(t *testing.T) {
	t.Parallel()
	for _, queueType := range []ladder.QueueType{ladder.Quorum, ladder.Classic} {
		for unit, levels := range map[time.Duration]int{
			time.Millisecond: 39, time.Second: 29, time.Minute: 23, time.Hour: 17, tenYearsTTL: 1,
		} {
			l := mustLadder(t, ladder.Config{Unit: unit, Levels: levels, QueueType: queueType})
			require.NoError(t, newBrokerModel().declare(l.Topology()))
		}
	}
}

// A caller may change the returned values without an effect on others.
func TestTopologyIsFreshlyMade(t *testing.T) {
	t.Parallel()
	l := mustLadder(t, ladder.Config{Levels: 3})
	want := l.Topology()
	changed := l.Topology()
	for i := range changed.Queues {
		changed.Queues[i].Arguments["x-queue-type"] = changed.Queues[i].Name
	}
	topics := changed.Exchanges[1:]
	for i := range topics {
		topics[i].Arguments["alternate-exchange"] = topics[i].Name
	}
	changed.Bindings[0].Key = "changed"

	for _, queue := range changed.Queues {
		assert.Equal(t, queue.Name, queue.Arguments["x-queue-type"], "queues share a map")
	}
	for _, exchange := range topics {
		assert.Equal(t, exchange.Name, exchange.Arguments["alternate-exchange"], "exchanges share a map")
	}
	assert.Equal(t, want, l.Topology())
}

func TestBindingKey(t *testing.T) {
	t.Parallel()
	l := mustLadder(t, ladder.Config{Levels: 6})
	for destination, want := range map[string]string{
		"billing":        "*.*.*.*.*.*.billing",
		"email.delivery": "*.*.*.*.*.*.email.delivery",
		".":              "*.*.*.*.*.*..",
		"a*":             "*.*.*.*.*.*.a*",
	} {
		got, err := l.BindingKey(destination)
		require.NoError(t, err)
		assert.Equal(t, want, got)
	}
}

// modelOf returns a broker on which these ladders are declared one after the other.
func modelOf(t require.TestingT, ladders ...*ladder.Ladder) *brokerModel {
	b := newBrokerModel()
	for _, l := range ladders {
		require.NoError(t, b.declare(l.Topology()))
	}
	return b
}

// send publishes a message with a delay in units as Route says.
func send(t require.TestingT, b *brokerModel, l *ladder.Ladder, units uint64, destination string) []trip {
	route, err := l.Route(time.Duration(units)*l.Config().Unit, destination)
	require.NoError(t, err)
	require.Equal(t, units, route.Units)
	trips, err := b.publish(route.Exchange, route.Key)
	require.NoError(t, err)
	return trips
}

// requireArrival checks that exactly one copy arrives in the queue, after the right waits in the
// right order.
func requireArrival(t require.TestingT, l *ladder.Ladder, trips []trip, units uint64, queue string) {
	require.Len(t, trips, 1)
	got := trips[0]
	require.Equal(t, queue, got.end)
	require.Equal(t, time.Duration(units)*l.Config().Unit, got.total())
	require.Len(t, got.waits, bits.OnesCount64(units))
	var want []modelWait
	for level, wait := range l.Waits(units) {
		want = append(want, modelWait{l.Level(level), wait})
	}
	require.Equal(t, want, got.waits)
}

// requireOneWay checks that each exchange on the way had exactly one matching binding. The
// exception is the delivery exchange, for a message that is parked or lost.
func requireOneWay(t require.TestingT, l *ladder.Ladder, got trip) {
	for _, lookup := range got.lookups {
		if lookup.exchange == l.DeliveryExchange() && (got.end == l.ParkingQueue() || got.end == "") {
			require.Zero(t, lookup.matches)
			continue
		}
		require.Equal(t, 1, lookup.matches, lookup.exchange)
	}
}

func TestWalkOfEveryValueOnTwelveLevels(t *testing.T) {
	t.Parallel()
	l := mustLadder(t, ladder.Config{Levels: 12})
	b := modelOf(t, l)
	require.NoError(t, b.bindDestination(l, "billing"))
	for units := range uint64(1 << 12) {
		trips := send(t, b, l, units, "billing")
		requireArrival(t, l, trips, units, destinationQueue("billing"))
		requireOneWay(t, l, trips[0])

		trips = send(t, b, l, units, "sales.billing")
		requireArrival(t, l, trips, units, l.ParkingQueue())
		requireOneWay(t, l, trips[0])
	}
}

// One lookup finds the next wait, however many zeros are in between.
func TestWalkLookups(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		l := drawLadder(t)
		units := drawUnits(t, l)
		b := modelOf(t, l)
		require.NoError(t, b.bindDestination(l, "billing"))

		got := send(t, b, l, units, "billing")[0]

		// One for each wait, and one more at the end if level 0 was skipped.
		want := bits.OnesCount64(units) + 1
		if units != 0 && units&1 == 0 {
			want++
		}
		require.Len(t, got.lookups, want)
	})
}

func TestWalkOfAnyLadder(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		l := drawLadder(t)
		b := modelOf(t, l)
		bound := rapid.SliceOfNDistinct(genDestination(), 1, 4, rapid.ID).Draw(t, "bound")
		for _, destination := range bound {
			require.NoError(t, b.bindDestination(l, destination))
		}
		unbound := genDestination().Filter(func(d string) bool { return !slices.Contains(bound, d) }).Draw(t, "unbound")

		for range 4 {
			units := drawUnits(t, l)
			for _, destination := range bound {
				trips := send(t, b, l, units, destination)
				requireArrival(t, l, trips, units, destinationQueue(destination))
				requireOneWay(t, l, trips[0])
			}
			trips := send(t, b, l, units, unbound)
			requireArrival(t, l, trips, units, l.ParkingQueue())
			requireOneWay(t, l, trips[0])
		}
	})
}

// A binding matches only its own destination, not others that contain it. Ladders that bind
// #.billing have that fault.
func TestBindingCatchesItsOwnDestinationOnly(t *testing.T) {
	t.Parallel()
	others := []string{
		"sales.billing", "billing.x", "x.billing.x", ".billing", "billing.", "billing.billing", "billings",
		"Billing", "1.billing", "0.0.billing", "billing*", "*billing",
	}
	for _, levels := range []int{1, 2, 6} {
		l := mustLadder(t, ladder.Config{Levels: levels})
		b := modelOf(t, l)
		require.NoError(t, b.bindDestination(l, "billing"))
		for units := range uint64(1) << levels {
			requireArrival(t, l, send(t, b, l, units, "billing"), units, destinationQueue("billing"))
			for _, other := range others {
				requireArrival(t, l, send(t, b, l, units, other), units, l.ParkingQueue())
			}
		}
	}
}

// Each queue that is bound to a destination gets a copy at the same time.
func TestWalkToSeveralQueues(t *testing.T) {
	t.Parallel()
	l := mustLadder(t, ladder.Config{Levels: 6})
	b := modelOf(t, l)
	require.NoError(t, b.bindDestination(l, "billing"))
	key, err := l.BindingKey("billing")
	require.NoError(t, err)
	require.NoError(t, b.declareQueue(ladder.Queue{Name: "audit"}))
	require.NoError(t, b.bind(ladder.Binding{
		Source: l.DeliveryExchange(), Destination: "audit", Target: ladder.ToQueue, Key: key,
	}))
	for units := range uint64(1 << 6) {
		trips := send(t, b, l, units, "billing")
		require.Len(t, trips, 2)
		requireArrival(t, l, trips[:1], units, "audit")
		requireArrival(t, l, trips[1:], units, destinationQueue("billing"))
	}
}

// Entering at the highest bit is only a short cut: the message takes the same path from each
// exchange above. Publishers of other programs always start at the top.
func TestWalkFromEachExchangeAboveTheEntry(t *testing.T) {
	t.Parallel()
	l := mustLadder(t, ladder.Config{Levels: 8})
	b := modelOf(t, l)
	require.NoError(t, b.bindDestination(l, "billing"))
	for units := range uint64(1 << 8) {
		for destination, end := range map[string]string{
			"billing": destinationQueue("billing"), "sales": l.ParkingQueue(),
		} {
			key := string(l.AppendKey(nil, units, destination))
			for entry := max(bits.Len64(units)-1, 0); entry < 8; entry++ {
				trips, err := b.publish(l.Level(entry), key)
				require.NoError(t, err)
				requireArrival(t, l, trips, units, end)
				requireOneWay(t, l, trips[0])
			}
		}
	}
}

// A message whose key has no destination, or comes from another ladder, is parked or delivered, but
// never lost.
func TestNoKeyIsLost(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		l := drawLadder(t)
		b := modelOf(t, l)
		require.NoError(t, b.bindDestination(l, "billing"))
		key := rapid.OneOf(
			rapid.String(),
			rapid.StringOf(rapid.RuneFrom([]rune("01.a"))),
			rapid.Just(strings.Repeat("1.", l.Config().Levels)),
			rapid.Just(strings.TrimSuffix(strings.Repeat("0.", l.Config().Levels), ".")),
		).Draw(t, "key")
		for _, exchange := range l.Topology().Exchanges {
			if exchange.Internal {
				continue
			}
			trips, err := b.publish(exchange.Name, key)
			require.NoError(t, err)
			require.Len(t, trips, 1)
			require.NotEmpty(t, trips[0].end)
		}
	})
}

// requireDeliveredOrParked checks a message on an incomplete ladder. It arrives on time, or is
// parked before that. It is never lost, duplicated or early.
func requireDeliveredOrParked(t require.TestingT, l *ladder.Ladder, trips []trip, units uint64, queue string) {
	require.Len(t, trips, 1)
	if trips[0].end == l.ParkingQueue() {
		require.LessOrEqual(t, trips[0].total(), time.Duration(units)*l.Config().Unit)
		return
	}
	requireArrival(t, l, trips, units, queue)
}

// removeBindings returns the topology without some bindings. The binding of the parking queue
// stays, because it is declared first and catches messages when others are missing.
func removeBindings(topology ladder.Topology, remove func(ladder.Binding) bool) ladder.Topology {
	parking, rest := topology.Bindings[:1], slices.Clone(topology.Bindings[1:])
	topology.Bindings = append(slices.Clone(parking), slices.DeleteFunc(rest, remove)...)
	return topology
}

func TestOneMissingBinding(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		l := drawLadder(t)
		topology := l.Topology()
		missing := rapid.SampledFrom(topology.Bindings[1:]).Draw(t, "missing")
		b := newBrokerModel()
		require.NoError(t, b.declare(removeBindings(topology, func(binding ladder.Binding) bool {
			return binding == missing
		})))
		require.NoError(t, b.bindDestination(l, "billing"))

		for range 8 {
			units := drawUnits(t, l)
			requireDeliveredOrParked(t, l, send(t, b, l, units, "billing"), units, destinationQueue("billing"))
			requireDeliveredOrParked(t, l, send(t, b, l, units, "unbound"), units, "none")
		}
	})
}

// All values of a small ladder, with each binding missing in turn. Some value notices each loss, so
// every binding is needed.
func TestEachBindingIsNeeded(t *testing.T) {
	t.Parallel()
	l := mustLadder(t, ladder.Config{Levels: 5})
	for _, missing := range l.Topology().Bindings[1:] {
		b := newBrokerModel()
		require.NoError(t, b.declare(removeBindings(l.Topology(), func(binding ladder.Binding) bool {
			return binding == missing
		})))
		require.NoError(t, b.bindDestination(l, "billing"))
		parked := 0
		for units := range uint64(1 << 5) {
			key := string(l.AppendKey(nil, units, "billing"))
			// Some bindings are only used by messages that enter above their highest bit.
			for entry := max(bits.Len64(units)-1, 0); entry < 5; entry++ {
				trips, err := b.publish(l.Level(entry), key)
				require.NoError(t, err)
				requireDeliveredOrParked(t, l, trips, units, destinationQueue("billing"))
				if trips[0].end == l.ParkingQueue() {
					parked++
				}
			}
		}
		require.NotZero(t, parked, "%+v", missing)
	}
}

func TestHalfOfTheBindingsMissing(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		l := drawLadder(t)
		random := rapid.Bool()
		b := newBrokerModel()
		require.NoError(t, b.declare(removeBindings(l.Topology(), func(ladder.Binding) bool {
			return random.Draw(t, "missing")
		})))
		require.NoError(t, b.bindDestination(l, "billing"))

		units := drawUnits(t, l)
		for destination, queue := range map[string]string{"billing": destinationQueue("billing"), "unbound": "none"} {
			key := string(l.AppendKey(nil, units, destination))
			for entry := max(bits.Len64(units)-1, 0); entry < l.Config().Levels; entry++ {
				trips, err := b.publish(l.Level(entry), key)
				require.NoError(t, err)
				requireDeliveredOrParked(t, l, trips, units, queue)
			}
			requireDeliveredOrParked(t, l, send(t, b, l, units, destination), units, queue)
		}
	})
}

// A message that is published while the ladder is being declared is parked or delivered in time,
// wherever the declaration stopped.
func TestDeclaredInPart(t *testing.T) {
	t.Parallel()
	l := mustLadder(t, ladder.Config{Levels: 4})
	for n := range len(l.Topology().Bindings) {
		topology := l.Topology()
		topology.Bindings = topology.Bindings[:n+1]
		b := newBrokerModel()
		require.NoError(t, b.declare(topology))
		require.NoError(t, b.bindDestination(l, "billing"))
		for units := range uint64(1 << 4) {
			requireDeliveredOrParked(t, l, send(t, b, l, units, "billing"), units, destinationQueue("billing"))
			requireDeliveredOrParked(t, l, send(t, b, l, units, "unbound"), units, "none")
		}
	}
}

// Ladders of different shapes can share a virtual host.
func TestLaddersSideBySide(t *testing.T) {
	t.Parallel()
	var ladders []*ladder.Ladder
	for _, config := range []ladder.Config{
		{Levels: 4},
		{Levels: 5},
		{Levels: 4, Unit: time.Minute},
		{Levels: 4, Name: "other", QueueType: ladder.Classic},
	} {
		ladders = append(ladders, mustLadder(t, config))
	}
	b := modelOf(t, ladders...)
	for i, l := range ladders {
		require.NoError(t, b.bindDestination(l, fmt.Sprint(i)))
	}
	for i, l := range ladders {
		for units := range uint64(1 << 4) {
			requireArrival(t, l, send(t, b, l, units, fmt.Sprint(i)), units, destinationQueue(fmt.Sprint(i)))
			requireArrival(t, l, send(t, b, l, units, fmt.Sprint(i+1)), units, l.ParkingQueue())
		}
	}
}

// Two ladders that differ only in their queue type have the same names. The broker must refuse the
// second.
func TestOtherQueueTypeIsRefused(t *testing.T) {
	t.Parallel()
	b := modelOf(t, mustLadder(t, ladder.Config{QueueType: ladder.Quorum}))
	require.ErrorContains(t, b.declare(mustLadder(t, ladder.Config{QueueType: ladder.Classic}).Topology()), "406")
}

func TestGoldenTopologies(t *testing.T) {
	t.Parallel()
	for name, config := range map[string]ladder.Config{
		"topology-quorum-4x1s":   {Levels: 4},
		"topology-classic-4x1s":  {Levels: 4, QueueType: ladder.Classic},
		"topology-quorum-1x50ms": {Name: "orders", Levels: 1, Unit: 50 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			goldenFile(t, name+".golden.json", topologyJSON(t, mustLadder(t, config).Topology()))
		})
	}
}

func TestGoldenHolding(t *testing.T) {
	t.Parallel()
	goldenFile(t, "holding-4x1s.golden.json", topologyJSON(t, mustLadder(t, ladder.Config{Levels: 4}).Holding()))
	for _, config := range []ladder.Config{{QueueType: ladder.Classic}, {Format: ladder.FormatCelery}, {Format: ladder.FormatNServiceBusV2}} {
		l := mustLadder(t, config)
		assert.Zero(t, l.Holding())
		assert.Empty(t, l.HoldingQueue("work"))
	}
}

func TestGoldenJournal(t *testing.T) {
	t.Parallel()
	goldenFile(t, "journal-4x1s.golden.json", topologyJSON(t, mustLadder(t, ladder.Config{Levels: 4}).Journal()))
	assert.Equal(t, "nsb.v2.journal", mustLadder(t, ladder.Config{Format: ladder.FormatNServiceBusV2}).JournalStream())
	assert.Equal(t, "shop_celery_delayed.journal", mustLadder(t, ladder.Config{Format: ladder.FormatCelery, Name: "shop"}).JournalStream())
}

func TestGoldenEntry(t *testing.T) {
	t.Parallel()
	goldenFile(t, "entry-4x1s.golden.json", routeJSON(t, fourLevels(t).To("orders").Entry()))
	for _, config := range []ladder.Config{{QueueType: ladder.Classic}, {Format: ladder.FormatCelery}, {Name: strings.Repeat("n", 129)}} {
		assert.Empty(t, mustLadder(t, config).EntryQueue("orders"))
	}
}

func TestGoldenSharedEntry(t *testing.T) {
	t.Parallel()
	goldenFile(t, "shared-entry-4x1s.golden.json", routeJSON(t, fourLevels(t).SharedEntry()))
}

func TestGoldenStopped(t *testing.T) {
	t.Parallel()
	goldenFile(t, "stopped-4x1s.golden.json", topologyJSON(t, internals.StoppedObjects(mustLadder(t, ladder.Config{Levels: 4}))))
}

func TestGoldenExchange(t *testing.T) {
	t.Parallel()
	goldenFile(t, "exchange-4x1s.golden.json", routeJSON(t, fourLevels(t).ToExchange("shop.events")))
}

func fourLevels(t *testing.T) route.Ladder {
	t.Helper()
	return internals.Routes(mustLadder(t, ladder.Config{Levels: 4}))
}

// routeJSON is like topologyJSON, for the objects of a route.
func routeJSON(t *testing.T, objects route.Objects) []byte {
	t.Helper()
	var topology ladder.Topology
	for _, e := range objects.Exchanges() {
		topology.Exchanges = append(topology.Exchanges, ladder.Exchange{Name: e.Name, Kind: e.Kind, Internal: true, Arguments: e.Arguments()})
	}
	for _, q := range objects.Queues() {
		topology.Queues = append(topology.Queues, ladder.Queue{Name: q.Name, Arguments: q.Arguments()})
	}
	targets := map[bool]ladder.BindingTarget{false: ladder.ToQueue, true: ladder.ToExchange}
	for _, b := range objects.Bindings() {
		topology.Bindings = append(topology.Bindings, ladder.Binding{Source: b.Source, Destination: b.Destination, Target: targets[b.ToExchange], Key: b.Key})
	}
	return topologyJSON(t, topology)
}

// topologyJSON formats a topology as JSON with one object per line, which makes differences easy to
// read.
func topologyJSON(t *testing.T, topology ladder.Topology) []byte {
	t.Helper()
	var out bytes.Buffer
	line := func(object any, last bool) {
		text, err := json.Marshal(object)
		require.NoError(t, err)
		fmt.Fprintf(&out, "    %s", text)
		if !last {
			out.WriteString(",")
		}
		out.WriteString("\n")
	}
	out.WriteString("{\n  \"Exchanges\": [\n")
	for i, exchange := range topology.Exchanges {
		line(exchange, i == len(topology.Exchanges)-1)
	}
	out.WriteString("  ],\n  \"Queues\": [\n")
	for i, queue := range topology.Queues {
		line(queue, i == len(topology.Queues)-1)
	}
	out.WriteString("  ],\n  \"Bindings\": [\n")
	for i, binding := range topology.Bindings {
		line(binding, i == len(topology.Bindings)-1)
	}
	out.WriteString("  ]\n}\n")
	require.True(t, json.Valid(out.Bytes()))
	return out.Bytes()
}
