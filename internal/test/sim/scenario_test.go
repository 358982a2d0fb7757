package sim_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
)

const (
	workQueue   = "work" // also the destination
	failedQueue = "work.failed"

	levels       = 7 // of one second, which is enough for the longest event
	messageCount = 60
	longestEvent = 100 * time.Second
	maxEvents    = 3 // besides those that the methods of scenario add
	maxEventGap  = 20 * time.Second
	maxAttempts  = len(retryDelays) + 1
	promptly     = time.Millisecond // the confirm delay of a broker that is not slow

	handlerTimeout   = 15 * time.Second // with keys; only a call that hangs takes that long
	lowDeliveryLimit = 3                // one redelivery makes a suspect
)

// Most delays are no whole seconds, so that rounding down makes a message early.
var retryDelays = [...]time.Duration{1500 * time.Millisecond, 3 * time.Second, 6200 * time.Millisecond}

// A scenario is everything that a seed decides.
type scenario struct {
	surroundings
	features
	crashes
	habits
	limits

	version               string
	confirmDelay          time.Duration
	storeTime             time.Duration
	ladderType, queueType ladder.QueueType
	levels                int // 0 means the default

	singleActive, passive, temporary bool
	replicas, concurrency            int
	rateInterval                     time.Duration // 0 means no RateLimit
	handlerTime                      time.Duration // on average
	failingHandlers                  bool

	keys          []string // empty without ConsumerConfig.Key
	prefetch      int      // 0 means the default
	deliveryLimit int      // 0 means the default
	timeoutResult result   // of a call that hangs until handlerTimeout

	batchSize  int // 1 means PublishDelayed
	publishGap time.Duration
	maxDelay   time.Duration
	backlog    int // the first messages, which are published without a gap

	messages []plannedMessage
	events   []event
}

type plannedMessage struct {
	name        string
	delay       time.Duration
	handlerTime time.Duration
	retryAfter  time.Duration
	results     []result // of the handler's calls; later calls succeed
	key         string
	keyPanics   int // the key function panics up to this attempt

	hasNewDestination bool
	kills             bool // its handler ends the process
	isAsleep          bool // see habits.quietHours
}

// A result is how a call of the handler ends.
type result string

const (
	resultSuccess     result = "success"
	resultError       result = "an error"
	resultPanic       result = "a panic"
	resultPermanent   result = "Permanent"
	resultRetryAfter  result = "RetryAfter"
	resultUnavailable result = "Unavailable"
	resultInterrupted result = "the error of its context"
)

type eventKind string

const (
	outage            eventKind = "the dependency is down"
	throttling        eventKind = "the dependency asks for a wait"
	keyOutage         eventKind = "a key is down"
	keyThrottling     eventKind = "a key asks for a wait"
	keyHang           eventKind = "a key hangs"
	pause             eventKind = "the queue is paused"
	consumerRestart   eventKind = "a consumer stops and starts again"
	networkCut        eventKind = "all connections are cut"
	cutBeforeStore    eventKind = "connections are cut before messages are stored"
	cutAfterStore     eventKind = "connections are cut before messages are confirmed"
	brokerRestart     eventKind = "the broker restarts"
	nacks             eventKind = "the broker nacks all messages"
	writesHang        eventKind = "writes to the metadata hang"
	failedQueueFull   eventKind = "the failed queue is full"
	failedQueueDelete eventKind = "the failed queue is deleted"
)

var (
	consumerEvents = []eventKind{outage, throttling, pause, consumerRestart}
	keyEvents      = []eventKind{keyOutage, keyThrottling, keyHang}
	stopEvents     = []eventKind{consumerRestart, interruptedStart}
	brokerEvents   = slices.Concat(commonFaults, rareFaults, holdingFaults)
	commonFaults   = []eventKind{networkCut, cutBeforeStore, cutAfterStore, brokerRestart, nacks, failedQueueFull, failedQueueDelete}
)

type event struct {
	kind    eventKind
	gap     time.Duration // since the previous event
	length  time.Duration // 0 if the kind has none
	replica int           // of a consumerRestart or a kill
	key     string        // of keyEvents
}

func (e event) String() string {
	if slices.Contains(keyEvents, e.kind) {
		return fmt.Sprintf("%s for %v: %q", e.kind, e.length, e.key)
	}
	if e.length == 0 {
		return string(e.kind)
	}
	return fmt.Sprintf("%s for %v", e.kind, e.length)
}

func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }
func oneIn(r *rand.Rand, n int) bool           { return r.IntN(n) == 0 }

func upTo(r *rand.Rand, limit time.Duration) time.Duration {
	return time.Duration(r.Int64N(int64(limit) + 1))
}

func newScenario(seed int) *scenario {
	s := newPlainScenario(seed)
	s.addSurroundings(seed)
	s.addFeatures(seed)
	s.addCrashes(seed)
	s.addHolding(seed)
	s.addHabits(seed)
	s.addLimits(seed)
	return s
}

// newPlainScenario returns a scenario with the usual surroundings.
func newPlainScenario(seed int) *scenario {
	r := rand.New(rand.NewPCG(uint64(seed), 0))
	s := &scenario{
		version:      pick(r, oldVersion, newVersion),
		confirmDelay: promptly,
		ladderType:   pick(r, ladder.Quorum, ladder.Quorum, ladder.Classic),
		queueType:    pick(r, ladder.Quorum, ladder.Quorum, ladder.Classic),
		singleActive: oneIn(r, 3),
		passive:      oneIn(r, 3),
		replicas:     pick(r, 1, 2, 3),
		concurrency:  pick(r, 1, 3, 10),
		rateInterval: pick(r, 0, 0, 0, 100*time.Millisecond, 500*time.Millisecond, 2*time.Second, 5*time.Second),
		handlerTime:  pick(r, 20*time.Millisecond, time.Second, 8*time.Second),
		batchSize:    pick(r, 1, 1, 7, messageCount),
		publishGap:   pick(r, 0, time.Second),
		maxDelay:     pick(r, 0, 0, 5*time.Second, 100*time.Second),
	}
	s.temporary = !s.passive && oneIn(r, 6)
	s.failingHandlers = oneIn(r, 3)

	// Half of the brokers work without faults, because several promises hold only then.
	kinds := consumerEvents
	if oneIn(r, 2) {
		kinds = slices.Concat(consumerEvents, commonFaults)
		s.confirmDelay = pick(r, promptly, 300*time.Millisecond, 3*time.Second)
		s.failingHandlers = true
		s.addBrokerFault(r)
	}
	for range r.IntN(maxEvents + 1) {
		s.addEvent(r, kinds)
	}
	for range messageCount {
		s.addMessage(r)
	}
	if oneIn(r, 3) {
		s.addKeys(r)
	}
	if oneIn(r, 2) { // handlers end at the same instant, so their acknowledgements are sent together
		for i := range s.messages {
			s.messages[i].handlerTime = s.messages[i].handlerTime.Round(s.handlerTime / 2)
		}
	}
	if s.hasKeys() && s.rateInterval == 0 && oneIn(r, 3) {
		s.addSharedOutage(r)
	}
	if !s.has(brokerEvents...) && oneIn(r, 4) { // slow, but without a fault, so nothing may come twice
		s.confirmDelay, s.storeTime = pick(r, 250*time.Millisecond, 3*time.Second), pick(r, 0, 200*time.Millisecond)
	}
	if s.has(brokerEvents...) && oneIn(r, 4) {
		s.events = slices.Insert(s.events, r.IntN(len(s.events)), event{kind: writesHang, gap: upTo(r, maxEventGap), length: hangLength})
	}
	return s
}

// addSharedOutage lets up to ten replicas meet an outage of all keys, and restarts some during it.
func (s *scenario) addSharedOutage(r *rand.Rand) {
	s.replicas = max(s.replicas, 1+r.IntN(10))
	events := []event{{kind: outage, length: longestEvent}}
	for range r.IntN(maxEvents + 1) {
		events = append(events, event{kind: consumerRestart, gap: upTo(r, maxEventGap), replica: r.IntN(s.replicas)})
	}
	s.events = append(events, s.events...)
}

// addKeys gives keys to the messages, and trouble to some of the keys.
func (s *scenario) addKeys(r *rand.Rand) {
	s.keys = []string{"a", "", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k"}[:pick(r, 1, 2, 4, 12)]
	s.prefetch = pick(r, 0, 0, s.concurrency, 2*s.concurrency)
	s.timeoutResult = pick(r, resultError, resultUnavailable)
	if s.queueType == ladder.Quorum && oneIn(r, 3) {
		s.deliveryLimit = lowDeliveryLimit
	}
	if oneIn(r, 12) { // slower than a prefetched message may wait
		s.rateInterval, s.messages = 30*time.Second, s.messages[:messageCount/5]
	}
	burst, panics := pick(r, 0, len(s.messages)*2/3), s.failingHandlers && oneIn(r, 2)
	for i := range s.messages {
		m := &s.messages[i]
		m.key = pick(r, s.keys...)
		if i < burst { // these messages are due together
			m.key, m.delay = s.keys[0], time.Duration(burst/s.batchSize-i/s.batchSize)*s.publishGap
		}
		if panics && oneIn(r, 10) {
			m.keyPanics = pick(r, 1, maxAttempts)
		}
	}
	for range r.IntN(maxEvents + 1) {
		s.events = slices.Insert(s.events, 0, event{
			kind: pick(r, keyEvents...), key: pick(r, s.keys[0], pick(r, s.keys...)),
			gap: pick(r, 0, upTo(r, maxEventGap)), length: pick(r, 20*time.Second, longestEvent),
		})
	}
	// With the default Prefetch, a message waits for up to ten calls of a handler. Slow calls then
	// exceed consumerTimeout, so they need a lower Prefetch.
	if slow := s.handlerTime > time.Second || s.concurrency == 1 && s.has(keyHang); slow && s.prefetch == 0 {
		s.prefetch = 2 * s.concurrency
	}
}

func (s *scenario) hasKeys() bool { return len(s.keys) > 0 }

func (s *scenario) planned(name string) plannedMessage { return s.messages[s.indexOf(name)] }

func (s *scenario) indexOf(name string) int {
	return slices.IndexFunc(s.messages, func(m plannedMessage) bool { return m.name == name })
}

// addBrokerFault favours three cases that independent events would rarely produce.
func (s *scenario) addBrokerFault(r *rand.Rand) {
	if oneIn(r, 5) { // a consumer stops while the broker refuses its retries and other copies
		s.events = append(s.events,
			event{kind: nacks, gap: upTo(r, maxEventGap), length: longestEvent},
			event{kind: throttling, length: longestEvent},
			event{kind: consumerRestart, gap: upTo(r, maxEventGap)},
		)
		return
	}
	if oneIn(r, 5) { // the fault meets the first publishes, which may be the only ones
		s.addEvent(r, []eventKind{nacks, brokerRestart})
		s.events[0].gap = 0
		return
	}
	if oneIn(r, 5) { // a consumer stops when it cannot store the messages that have waited for the failed queue
		s.events = append(s.events,
			event{kind: failedQueueFull, length: longestEvent},
			event{kind: nacks, gap: time.Minute, length: longestEvent},
			event{kind: consumerRestart, gap: time.Minute},
		)
		return
	}
	s.addEvent(r, commonFaults)
}

func (s *scenario) addEvent(r *rand.Rand, kinds []eventKind) {
	e := event{kind: pick(r, kinds...), gap: upTo(r, maxEventGap)}
	switch e.kind {
	case consumerRestart:
		e.replica = r.IntN(s.replicas)
	case networkCut, cutBeforeStore, cutAfterStore:
	default:
		e.length = pick(r, 3*time.Second, 12*time.Second, longestEvent)
	}
	s.events = append(s.events, e)
}

func (s *scenario) addMessage(r *rand.Rand) {
	m := plannedMessage{
		name:        fmt.Sprintf("m%03d", len(s.messages)),
		delay:       upTo(r, s.maxDelay).Truncate(time.Millisecond),
		handlerTime: s.handlerTime/2 + upTo(r, s.handlerTime),
		retryAfter:  upTo(r, 10*time.Second).Truncate(time.Millisecond),
	}
	if s.failingHandlers && oneIn(r, 3) {
		m.results = pick(r,
			[]result{resultError},
			[]result{resultPanic},
			[]result{resultPermanent},
			[]result{resultRetryAfter},
			[]result{resultError, resultRetryAfter, resultPermanent},
			slices.Repeat([]result{resultError}, maxAttempts-1),
			slices.Repeat([]result{resultError}, maxAttempts),
		)
	}
	s.messages = append(s.messages, m)
}

// count returns the number of events of these kinds.
func (s *scenario) count(kinds ...eventKind) (n int) {
	for _, e := range s.events {
		if slices.Contains(kinds, e.kind) {
			n++
		}
	}
	return n
}

func (s *scenario) has(kinds ...eventKind) bool { return s.count(kinds...) > 0 }

// publishingTime returns how long the publisher takes to begin all its calls.
func (s *scenario) publishingTime() time.Duration {
	return s.publishGap * time.Duration((len(s.messages)-s.backlog)/s.batchSize)
}

func (s *scenario) String() string {
	var text strings.Builder
	fmt.Fprintf(&text, "  broker:    %s, stores a message in %v, confirms after %v, %s ladder\n", s.version, s.storeTime, s.confirmDelay, s.ladderType)
	fmt.Fprintf(&text, "  queue:     %s, single active consumer %t, temporary %t\n", s.queueType, s.singleActive, s.temporary)
	fmt.Fprintf(&text, "  consumers: %d, passive %t, concurrency %d, rate interval %v\n", s.replicas, s.passive, s.concurrency, s.rateInterval)
	fmt.Fprintf(&text, "  handlers:  about %v, failing %t\n", s.handlerTime, s.failingHandlers)
	fmt.Fprintf(&text, "  publisher: %d messages, %d every %v, delays up to %v\n", len(s.messages), s.batchSize, s.publishGap, s.maxDelay)
	fmt.Fprintf(&text, "  programs:  %s\n", s.surroundings.describe())
	fmt.Fprintf(&text, "  features:  %s\n", s.features.describe())
	fmt.Fprintf(&text, "  crashes:   %s\n", s.crashes.describe())
	fmt.Fprintf(&text, "  habits:    %s\n", s.habits.describe())
	if s.hasKeys() {
		fmt.Fprintf(&text, "  keys:      %d, prefetch %d, delivery limit %d, a timeout returns %s\n", len(s.keys), s.prefetch, s.deliveryLimit, s.timeoutResult)
	}
	if s.hasLimits() {
		fmt.Fprintf(&text, "  limits:    %s\n", s.limits.describe())
	}
	for _, e := range s.events {
		fmt.Fprintf(&text, "  event:     %v later, %v\n", e.gap.Round(time.Millisecond), e)
	}
	return text.String()
}
