package ledger

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// A feature is an optional part of a scenario.
type feature string

// Features of the queue.
const (
	foreignQueue    feature = "foreign" // another program declares it
	classicQueue    feature = "classic"
	limitsByPolicy  feature = "policy" // instead of arguments
	deliveryLimit   feature = "limit"
	priorities      feature = "priority"
	singleActive    feature = "single"
	expiringQueue   feature = "expires"
	dropHead        feature = "drophead"
	messageTTL      feature = "ttl"
	rejectPublish   feature = "reject"
	fullFailedQueue feature = "failedfull"
)

// Features of the consumer.
const (
	passive        feature = "passive"
	keyed          feature = "keyed" // outages and throttles then affect only some keys
	rateLimit      feature = "rate"
	slowRateLimit  feature = "slowrate"
	maxAge         feature = "maxage"
	handlerTimeout feature = "timeout"
	journal        feature = "journal"
	noRetry        feature = "noretry"
	neighbour      feature = "neighbour" // a second queue shares the destination and the Connection
	ignoresContext feature = "nocancel"  // the handler goes on after its context has ended
	slowNetwork    feature = "lag"
)

// Features of the workload.
const (
	longRun     feature = "long"
	delays      feature = "delays"
	viaExchange feature = "exchange" // another program publishes some messages to a topic exchange
	bursts      feature = "burst"
	flood       feature = "flood"
	flapping    feature = "flap" // some first calls make the consumer hold back
)

// Kinds of messages, by what the handler does with them.
const (
	good      feature = "good"
	flaky     feature = "flaky"     // fails at the first attempt
	panicking feature = "panic"     // panics at the first attempt
	broken    feature = "broken"    // always fails
	permanent feature = "permanent" // returns Permanent until the message is replayed
	postponed feature = "after"     // returns RetryAfter twice
	slow      feature = "slow"
	poison    feature = "poison" // always returns Unavailable
)

// Events.
const (
	restartReplica feature = "restart"
	addReplica     feature = "scale"
	killReplica    feature = "kill"
	cutNetwork     feature = "cut"
	stallNetwork   feature = "stall"
	outage         feature = "outage"   // the handler returns Unavailable for a while
	throttle       feature = "throttle" // the handler returns UnavailableFor for a while
	pause          feature = "pause"
	timedPause     feature = "pausefor"
	isolate        feature = "isolate"
	replayFailed   feature = "replay"
	dropFailed     feature = "drop"
	realign        feature = "realign"
	migrate        feature = "migrate"
)

// Events of other services on the same ladder. Each of them brings the bystander into the scenario.
const (
	visit         feature = "visit" // consumers with short-lived queues come and go
	purge         feature = "purge"
	deleteService feature = "delete"
	fillService   feature = "fill"
)

var serviceEvents = []feature{visit, purge, deleteService, fillService}

// Events with a scan and a stop of the waiting messages. They also bring in the bystander.
const (
	completeScan  feature = "scan"
	cancelledScan feature = "scancancel"
	killedScan    feature = "scankill"
)

var scanEvents = []feature{completeScan, cancelledScan, killedScan}

// Restarts of the broker. A scenario has at most one.
const (
	noRestart      feature = "steadybroker"
	stopBroker     feature = "stopbroker"
	killBroker     feature = "killbroker"
	rollingRestart feature = "rolling" // of a cluster; only with the flag -rolling
)

// percentages has the share of seeds that draw each feature.
var percentages = map[feature]int{
	foreignQueue: 50, classicQueue: 35, limitsByPolicy: 40, deliveryLimit: 45, priorities: 30, singleActive: 35,
	expiringQueue: 15, dropHead: 12, messageTTL: 12, rejectPublish: 12, fullFailedQueue: 8,

	passive: 25, rateLimit: 40, slowRateLimit: 12, maxAge: 25, handlerTimeout: 30, journal: 40, noRetry: 12,
	neighbour: 25, ignoresContext: 25, slowNetwork: 30, keyed: 40,

	longRun: 60, delays: 60, viaExchange: 50, bursts: 50, flood: 35, flapping: 25,

	flaky: 70, panicking: 20, broken: 50, permanent: 40, postponed: 50, slow: 45, poison: 15,

	restartReplica: 40, addReplica: 30, killReplica: 15, cutNetwork: 15, stallNetwork: 15, outage: 45, throttle: 30,
	pause: 30, timedPause: 15, isolate: 20, replayFailed: 30, dropFailed: 15, realign: 15, migrate: 12,

	visit: 25, purge: 15, deleteService: 15, fillService: 15,

	completeScan: 10, cancelledScan: 10, killedScan: 10,

	stopBroker: 18, killBroker: 15,
}

// A featureSet is a set of features, and the value of a flag that lists them with commas.
type featureSet map[feature]bool

func (s featureSet) remove(features ...feature) {
	for _, f := range features {
		delete(s, f)
	}
}

func (s featureSet) Set(list string) error {
	for name := range strings.SplitSeq(list, ",") {
		if percentages[feature(name)] == 0 {
			return fmt.Errorf("%q is not one of %v", name, slices.Sorted(maps.Keys(percentages)))
		}
		s[feature(name)] = true
	}
	return nil
}

func (s featureSet) String() string {
	var names []string
	for _, f := range slices.Sorted(maps.Keys(s)) {
		names = append(names, string(f))
	}
	return strings.Join(names, ",")
}
