package ledger

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

const (
	destination    = "job"
	topicExchange  = "amq.topic"
	deadExchange   = "amq.fanout"
	workQueue      = "work"
	failedQueue    = "work.failed"
	deadQueue      = "dead" // gets the messages that RabbitMQ drops from workQueue
	neighbourQueue = "neighbour"
	healthyKey     = "healthy" // has no outages and no throttles

	unit            = 400 * time.Millisecond
	levels          = 4
	horizon         = (1<<levels - 1) * unit
	shutdownTimeout = 4 * time.Second
	requestedWait   = 1500 * time.Millisecond // of RetryAfter and UnavailableFor
	maxReturns      = 1                       // the queue's delivery limit
)

// A scenario is everything that a seed decides.
type scenario struct {
	seed            uint64
	has             featureSet
	length          time.Duration // in which messages are published and events begin
	initialReplicas int
	consumer        ladder.ConsumerConfig // without Connection and Key
	steps           ladder.FixedSteps     // empty with noRetry
	lag             brokertest.Direction  // of slowNetwork
	messages        []message
	events          []event
}

// A message is one message of a scenario.
type message struct {
	id          string
	kind        feature
	key         string // empty without keys
	priority    uint8
	viaExchange bool
	throttled   bool          // its first call returns UnavailableFor
	at          time.Duration // when it is published
	delay       time.Duration
	work        time.Duration // how long the handler takes
}

// An event is a fault, a deployment or an operator's action.
type event struct {
	kind      feature
	at, lasts time.Duration
	replica   int                  // of a network fault, modulo the number of replicas
	direction brokertest.Direction // of a stall
	undo      bool                 // end the isolation, or remove a replica after adding one
}

func newScenario(seed uint64, with, without featureSet) *scenario {
	s := &scenario{seed: seed, has: featureSet{}, length: 8 * time.Second}
	s.drawFeatures(with, without)
	if s.has[longRun] {
		s.length = 20 * time.Second
	}
	s.drawConsumer()
	s.drawMessages()
	s.drawEvents()
	return s
}

// random returns separate random numbers for each name, so that removing a feature leaves the rest
// of the scenario as it was.
func (s *scenario) random(name ...any) *rand.Rand {
	return rand.New(rand.NewPCG(s.seed, uint64(crc32.ChecksumIEEE(fmt.Append(nil, name...)))))
}

func pick[T any](r *rand.Rand, from ...T) T { return from[r.IntN(len(from))] }

func upTo(r *rand.Rand, limit time.Duration) time.Duration {
	return time.Duration(r.Int64N(int64(limit))).Truncate(time.Millisecond)
}

func (s *scenario) drawFeatures(with, without featureSet) {
	for f, percent := range percentages {
		if !without[f] && (with[f] || s.random("has ", f).IntN(100) < percent) {
			s.has[f] = true
		}
	}
	if s.has[classicQueue] {
		s.has.remove(deliveryLimit)
	}
	if s.restart() != noRestart {
		// The work queue dead-letters at most once, so a restart can lose the messages that it drops.
		s.has.remove(deliveryLimit, dropHead, messageTTL)
	}
	if s.has[killBroker] {
		// The consumer of an expiring queue declares quorum queues at its first failure, which can be
		// right before the kill: see brokertest.Broker.Kill.
		s.has.remove(expiringQueue, stopBroker)
	}
	if s.has[expiringQueue] {
		s.has.remove(pause, timedPause) // Pause refuses a queue that would expire meanwhile
	}
	if s.has[migrate] || s.has[rejectPublish] {
		// The other services don't migrate, and a full work queue may delay the bystander.
		s.has.remove(serviceEvents...)
		s.has.remove(scanEvents...)
	}
}

func (s *scenario) hasScans() bool {
	return slices.ContainsFunc(scanEvents, func(f feature) bool { return s.has[f] })
}

// levelCount includes a further level for scans, in which messages stay long enough to be met.
func (s *scenario) levelCount() int {
	if s.hasScans() {
		return levels + 1
	}
	return levels
}

func (s *scenario) hasBystander() bool {
	return s.has[rollingRestart] || s.hasScans() || slices.ContainsFunc(serviceEvents, func(f feature) bool { return s.has[f] })
}

// provokesHolding reports whether a level can keep an expired message from its next queue. RabbitMQ
// 3.10.8 can do so after a restart, and has done so while an operator was reading the level.
func (s *scenario) provokesHolding() bool {
	return s.restart() != noRestart || s.has[migrate] || s.has[realign] || s.hasScans()
}

// restart returns how the broker is restarted.
func (s *scenario) restart() feature {
	switch {
	case s.has[rollingRestart]:
		return rollingRestart
	case s.has[killBroker]:
		return killBroker
	case s.has[stopBroker]:
		return stopBroker
	default:
		return noRestart
	}
}

func (s *scenario) drawConsumer() {
	r := s.random("consumer")
	c := ladder.ConsumerConfig{
		Queue: workQueue, Passive: s.has[passive], Concurrency: pick(r, 1, 2, 4, 10),
		ShutdownTimeout: shutdownTimeout, Retry: ladder.NoRetry{},
	}
	c.Prefetch = c.Concurrency * pick(r, 1, 2, 2, 10)
	s.initialReplicas = pick(r, 1, 2, 2, 3)
	s.lag = pick(r, brokertest.Upstream, brokertest.Downstream)
	if !s.has[noRetry] {
		s.steps = ladder.FixedSteps{pick(s.random("step"), 0, unit, 1100*time.Millisecond), 2700 * time.Millisecond}
		c.Retry = s.steps
	}
	switch r := s.random(rateLimit); {
	case s.has[slowRateLimit]:
		c.RateLimit = ladder.Rate{Messages: 1, Per: pick(r, 1600*time.Millisecond, 3200*time.Millisecond)}
	case s.has[rateLimit] && s.has[flood]:
		c.RateLimit = ladder.Rate{Messages: pick(r, 10, 30), Per: time.Second}
	case s.has[rateLimit]:
		c.RateLimit = ladder.Rate{Messages: pick(r, 2, 4, 10), Per: time.Second}
	}
	if s.has[maxAge] {
		c.MaxAge = pick(s.random(maxAge), 3*time.Second, 12*time.Second)
	}
	if s.has[handlerTimeout] {
		c.HandlerTimeout = time.Second
	}
	if !c.Passive {
		c.Destinations = []string{destination}
		if !s.has[foreignQueue] {
			c.QueueArguments, _ = s.queueSettings()
		}
	}
	s.consumer = c
}

// queueSettings returns the arguments and the policy of the work queue.
func (s *scenario) queueSettings() (arguments, policy amqp.Table) {
	arguments, limits := amqp.Table{"x-queue-type": "quorum"}, amqp.Table{}
	add := func(on bool, to, settings amqp.Table) {
		if on {
			maps.Copy(to, settings)
		}
	}
	add(s.has[classicQueue], arguments, amqp.Table{"x-queue-type": "classic"})
	add(s.has[classicQueue] && s.has[priorities], arguments, amqp.Table{"x-max-priority": int64(9)})
	add(s.has[singleActive], arguments, amqp.Table{"x-single-active-consumer": true})
	// A classic queue that expires within an hour is short-lived, and may lose messages.
	add(s.has[expiringQueue], arguments, amqp.Table{"x-expires": 2 * time.Hour.Milliseconds()})
	add(s.has[deliveryLimit], limits, amqp.Table{"delivery-limit": int64(maxReturns)})
	add(s.has[dropHead], limits, amqp.Table{"max-length": int64(8)})
	add(s.has[rejectPublish], limits, amqp.Table{"max-length": int64(8), "overflow": "reject-publish"})
	add(s.has[messageTTL], limits, amqp.Table{"message-ttl": int64(6000)})
	add(len(limits) > 0, limits, amqp.Table{"dead-letter-exchange": deadExchange})
	if s.has[limitsByPolicy] || s.has[rejectPublish] { // only a policy's limit can be raised later
		return arguments, limits
	}
	for key, value := range limits {
		arguments["x-"+key] = value
	}
	return arguments, nil
}

func (s *scenario) drawMessages() {
	count, slowEvery := 40, 1
	if s.has[slowRateLimit] {
		count = 9
	} else if s.has[flood] {
		count, slowEvery = 200, 5
	}
	poisoned := s.random(poison).IntN(count) // only one, because five would look like an outage
	few := []string{"a", "a", "b", healthyKey}
	keyNames := pick(s.random("keys"), []string{""}, few, few, []string{"", "a", "b", "c", "d", "e", "f", healthyKey})
	for i := range count {
		r := s.random("message", i)
		m := message{
			id:          fmt.Sprintf("m%03d", i),
			kind:        pick(r, good, good, good, flaky, flaky, broken, permanent, panicking, postponed, slow),
			priority:    pick[uint8](r, 0, 0, 5, 7),
			viaExchange: pick(r, false, s.has[viaExchange]),
			throttled:   s.has[flapping] && i%(count/8) == 0,
			at:          s.length * time.Duration(i) / time.Duration(count),
			delay:       pick(r, 0, upTo(r, horizon)),
			work:        upTo(r, 80*time.Millisecond),
		}
		switch {
		case s.has[poison] && i == poisoned:
			m.kind, m.priority = poison, 9
		case !s.has[m.kind], m.kind == slow && i%slowEvery > 0:
			m.kind = good
		case m.kind == slow:
			m.work = 500*time.Millisecond + upTo(r, 6*time.Second)
		}
		if s.has[keyed] {
			m.key = pick(r, keyNames...)
		}
		if !s.has[priorities] {
			m.priority = 0
		}
		if m.viaExchange || !s.has[delays] {
			m.delay = 0
		}
		if s.has[bursts] {
			m.at = m.at.Truncate(s.length / 2)
		}
		s.messages = append(s.messages, m)
	}
}

func (s *scenario) drawEvents() {
	for _, kind := range slices.Sorted(maps.Keys(actions)) {
		if !s.has[kind] {
			continue
		}
		count := 1 + s.random(kind).IntN(3)
		if slices.Contains([]feature{migrate, pause, timedPause, purge, deleteService, fillService}, kind) || slices.Contains(scanEvents, kind) {
			count = 1
		} else if kind == visit {
			count = 3 // a deletion must win a race to do harm
		}
		for i := range count {
			r := s.random(kind, i)
			s.events = append(s.events, event{
				kind: kind, at: upTo(r, s.length), lasts: s.drawDuration(r, kind), replica: r.IntN(60),
				direction: pick(r, brokertest.Upstream, brokertest.Downstream), undo: r.IntN(3) == 0,
			})
		}
	}
	slices.SortStableFunc(s.events, func(a, b event) int { return cmp.Compare(a.at, b.at) })
}

func (s *scenario) drawDuration(r *rand.Rand, kind feature) time.Duration {
	switch kind {
	case cutNetwork, stallNetwork:
		return upTo(r, s.length/2)
	case outage:
		return upTo(r, pick(r, s.length*2/5, s.length*2/5, s.length*13/10))
	case throttle:
		return upTo(r, s.length/5)
	case pause, timedPause:
		return time.Second + upTo(r, s.length)
	default:
		return 0
	}
}

func (s *scenario) String() string {
	var text strings.Builder
	c := s.consumer
	fmt.Fprintf(&text, "seed %d: %v\n", s.seed, s.has)
	fmt.Fprintf(&text, "%d messages in %v, %d replicas, Concurrency %d, Prefetch %d, RateLimit %v, MaxAge %v, retries after %v\n",
		len(s.messages), s.length, s.initialReplicas, c.Concurrency, c.Prefetch, c.RateLimit, c.MaxAge, s.steps)
	fmt.Fprintf(&text, "events: %v", s.events)
	return text.String()
}

func (e event) String() string {
	if e.lasts == 0 {
		return fmt.Sprintf("(%s at %v)", e.kind, e.at)
	}
	return fmt.Sprintf("(%s at %v for %v)", e.kind, e.at, e.lasts)
}
