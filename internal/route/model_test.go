package route_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/pattern"
	"github.com/rabbitladder/ladder/internal/route"
)

var (
	names  = entry.Of("l", "q")
	ladder = route.Ladder{Name: "l", Levels: 2, Delivery: "l.delivery", Unroutable: "l.unroutable"}
	queue  = ladder.To("q")

	destinations = []string{"a", "b.c", "d"}
)

func keyOf(destination string) string { return "*.*." + destination }

// A model is a broker with one user's queue. Both entry queues exist, and another short-lived queue
// makes all destinations reach the shared one.
type model struct {
	exchanges map[string]route.Exchange
	bindings  map[route.Bind]bool
	isolated  bool
}

func newModel() *model {
	m := &model{exchanges: map[string]route.Exchange{}, bindings: map[route.Bind]bool{}}
	m.apply(ladder.SharedEntry()...)
	m.apply(
		route.Exchange{Name: ladder.Delivery, Kind: "topic"},
		route.Bind{Source: ladder.Delivery, Key: "#", Destination: entry.SharedQueue(ladder.Name)},
	)
	return m
}

func (m *model) apply(steps ...route.Step) {
	for _, step := range steps {
		switch s := step.(type) {
		case route.Exchange:
			m.exchanges[s.Name] = s
		case route.Bind:
			m.bindings[s] = true
		case route.Unbind:
			delete(m.bindings, route.Bind(s))
		}
	}
}

// queuesFor returns the set of queues that an exchange routes a key to.
func (m *model) queuesFor(exchange, key string) map[string]bool {
	e, exists := m.exchanges[exchange]
	queues := map[string]bool{}
	matched := false
	for b := range m.bindings {
		topicMatch := e.Kind == "topic" && pattern.Matches(b.Key, key)
		matches := e.Kind == "fanout" || b.Key == key || topicMatch
		if !exists || b.Source != exchange || !matches {
			continue
		}
		matched = true
		if b.ToExchange {
			maps.Copy(queues, m.queuesFor(b.Destination, key))
		} else {
			queues[b.Destination] = true
		}
	}
	if exists && !matched {
		return m.queuesFor(e.Alternate, key)
	}
	return queues
}

// ways returns the first queue of each way by which a message reaches the user's queue.
func (m *model) ways(key string) (ways []string) {
	shared := entry.SharedQueue(names.Ladder)
	for first := range m.queuesFor(ladder.Delivery, key) {
		if first != shared || m.queuesFor(shared, key)[queue.Name] {
			ways = append(ways, first)
		}
	}
	return ways
}

// facts returns what a program finds out. It knows nothing of marks that it does not look for.
func (m *model) facts(kind route.Kind, refused route.Refusals) route.Facts {
	f := route.Facts{Kind: kind, Refused: refused}
	_, splitter := m.exchanges[names.Splitter()]
	_, presence := m.exchanges[names.Presence()]
	relevant := f.Relevant()
	f.Marks = route.Marks{
		Splitter: relevant.Splitter && splitter,
		Presence: relevant.Presence && presence,
		Isolated: relevant.Isolated && m.isolated,
	}
	return f
}

// stepsOf returns a plan's steps in an order in which the broker may get them.
func stepsOf(r *rand.Rand, p route.Plan) []route.Step {
	steps := slices.Concat(p.Prepare, slices.Concat(p.Keys...))
	for i := range len(steps) - 1 {
		if unbind, ok := steps[i].(route.Unbind); ok && !unbind.ToExchange && r.IntN(3) == 0 {
			steps[i], steps[i+1] = steps[i+1], steps[i]
		}
	}
	return append(steps, p.Finish...)
}

func randomPlan(r *rand.Rand, m *model) route.Plan {
	var keys []string
	for _, i := range r.Perm(len(destinations))[:1+r.IntN(len(destinations))] {
		keys = append(keys, keyOf(destinations[i]))
	}
	refused := route.Refusals{Splitter: r.IntN(3) == 0, Shared: r.IntN(3) == 0}
	return queue.Plan(m.facts(route.Kind(r.IntN(3)), refused), keys)
}

// Programs that disagree about the queue run side by side, and are killed after any step, while an
// operator isolates the queue and undoes that.
func TestDestinationAlwaysHasARoute(t *testing.T) {
	t.Parallel()
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 0))
		m := newModel()
		var running [][]route.Step
		var history []string
		routed := map[string]bool{}
		for range 80 {
			switch i := r.IntN(len(running) + 1); {
			case r.IntN(30) == 0:
				m.isolated = !m.isolated
			case i == len(running):
				running = append(running, stepsOf(r, randomPlan(r, m)))
			case len(running[i]) == 0 || r.IntN(25) == 0:
				running = slices.Delete(running, i, i+1)
			default:
				history = append(history, fmt.Sprintf("%#v", running[i][0]))
				m.apply(running[i][0])
				running[i] = running[i][1:]
			}
			for _, destination := range destinations {
				for _, key := range []string{"0.0." + destination, "1.0." + destination} {
					hasRoute := len(m.ways(key)) > 0
					require.False(t, routed[key] && !hasRoute, "seed %d: %s lost its route after %v", seed, key, history)
					routed[key] = hasRoute
				}
			}
		}
	}
}

// Whatever interrupted plans have left, the next whole plan leaves one way for each delayed message.
func TestWholePlanLeavesOneRoute(t *testing.T) {
	t.Parallel()
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 1))
		m := newModel()
		for range 12 {
			m.isolated = m.isolated || r.IntN(12) == 0
			interrupted := stepsOf(r, randomPlan(r, m))
			m.apply(interrupted[:r.IntN(len(interrupted)+1)]...)

			destination := destinations[r.IntN(len(destinations))]
			refused := route.Refusals{Splitter: r.IntN(2) == 0}
			p := queue.Plan(m.facts(route.Kind(r.IntN(3)), refused), []string{keyOf(destination)})
			m.apply(stepsOf(r, p)...)
			if p.Route != route.None {
				require.Equal(t, []string{firstQueues[p.Route]}, m.ways("1.0."+destination), "seed %d", seed)
			}
			if p.Route == route.Shared {
				require.Equal(t, []string{firstQueues[p.Route]}, m.ways("0.0."+destination), "seed %d", seed)
			}
			if p.Route.HasSplitter() {
				require.Len(t, m.ways("0.0."+destination), 1, "seed %d", seed)
				require.Equal(t, !m.isolated, m.queuesFor(ladder.Delivery, "0.0."+destination)[queue.Name], "seed %d", seed)
			}
		}
	}
}

func TestSharedRouteReplacesAStoredBindingForUndelayedMessages(t *testing.T) {
	t.Parallel()
	m := newModel()
	p := queue.Plan(route.Facts{Kind: route.ShortLived}, []string{keyOf("a")})
	steps := slices.Concat(p.Prepare, p.Keys[0])
	m.apply(steps...)
	m.apply(route.Bind{Source: names.Presence(), Key: "0.0.a", Destination: queue.Name})
	for _, step := range steps {
		m.apply(step)
		require.NotEmpty(t, m.ways("0.0.a"), "after %#v", step)
	}
	require.Equal(t, []string{entry.SharedQueue(names.Ladder)}, m.ways("0.0.a"))
}

func TestAdditionsBuildTheRouteAndRemoveNothing(t *testing.T) {
	t.Parallel()
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 2))
		m := newModel()
		for range 12 {
			m.isolated = m.isolated || r.IntN(12) == 0
			p := randomPlan(r, m)
			before := maps.Clone(m.bindings)
			m.apply(stepsOf(r, p.Additions())...)
			added := maps.Clone(m.bindings)
			require.Subset(t, added, before, "seed %d", seed)
			m.apply(stepsOf(r, p)...)
			require.Subset(t, added, m.bindings, "seed %d", seed)
		}
	}
}

// firstQueues has the queue that a level hands a message to.
var firstQueues = map[route.Route]string{
	route.Direct:    queue.Name,
	route.Shared:    entry.SharedQueue(names.Ladder),
	route.Split:     names.Queue(),
	route.Isolated:  names.Queue(),
	route.EntryOnly: names.Queue(),
}
