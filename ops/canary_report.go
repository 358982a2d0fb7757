package ops

import (
	"cmp"
	"fmt"
	"math/bits"
	"slices"
	"time"
)

// A CanaryReport is the result of [Operator.Canary].
type CanaryReport struct {
	Ladder string `json:"ladder"`
	// Probes are the messages for the levels, shortest delay first.
	Probes []Probe `json:"probes"`
	// Lost counts messages that did not arrive, Early those that arrived before they were due, Late
	// those that were late by more than [CanaryConfig].Tolerance, and Doubled those that arrived
	// more than once.
	Lost    int `json:"lost"`
	Early   int `json:"early"`
	Late    int `json:"late"`
	Doubled int `json:"doubled"`
	// Holding lists the test messages for the holding queues. The counts above include them.
	Holding []Probe `json:"holding,omitempty"`
	// HoldingUntested says why holding queues were not tested, although the ladder and the broker
	// allow them.
	HoldingUntested string `json:"holding_untested,omitempty"`
	// Paths has the result of each path. The counts above include only the messages of
	// [PathLevels], [PathChain] and [PathHolding].
	Paths []PathReport `json:"paths"`
}

// OK reports whether each message arrived once and on time, and no path has failed.
func (r *CanaryReport) OK() bool {
	faults := r.Lost + r.Early + r.Late + r.Doubled
	failed := func(p PathReport) bool { return p.Result == PathFailed }
	return faults == 0 && !slices.ContainsFunc(r.Paths, failed)
}

// A Path is a route that messages take through the broker.
type Path string

const (
	// PathLevels is the route through fewer than five levels.
	PathLevels Path = "levels"
	// PathChain is the route through five levels or more.
	PathChain Path = "chain"
	// PathEntry is the route to a permanent queue: through a level, the queue's splitter and its
	// [ladder.Ladder.EntryQueue].
	PathEntry Path = "entry"
	// PathHolding is the route through a holding queue. It is tested only on RabbitMQ 4.4 and
	// later, if the queues exist and [ladder.Config].MaxHoldingDelay is not negative.
	PathHolding Path = "holding"
	// PathParking is the route of an unroutable message into the parking queue.
	PathParking Path = "parking"
)

// A PathResult says whether a path works.
type PathResult string

const (
	// PathPassed means that the path's messages arrived once and on time.
	PathPassed PathResult = "passed"
	// PathFailed means that a message was lost, early, late, duplicated or refused.
	PathFailed PathResult = "failed"
	// PathSkipped means that the ladder does not have the path, or that the canary cannot test it.
	PathSkipped PathResult = "skipped"
)

// A PathReport is the result of one path.
type PathReport struct {
	Path   Path       `json:"path"`
	Result PathResult `json:"result"`
	// Detail says in words what was tested, what went wrong, or why the path was skipped.
	Detail string `json:"detail"`
}

// A pathOutcome is the result of testing a path, or of one step of that test.
type pathOutcome struct {
	result PathResult
	detail string
}

func (c *canary) completeReport() {
	r := c.report
	var few, many []Probe
	for _, p := range r.Probes {
		if p.Hops < minChainLevels {
			few = append(few, p)
		} else {
			many = append(many, p)
		}
	}
	for _, p := range slices.Concat(r.Probes, r.Holding) {
		switch {
		case p.Arrived == 0:
			r.Lost++
		case p.Lateness < 0:
			r.Early++
		case p.Lateness > c.config.Tolerance:
			r.Late++
		}
		if p.Arrived > 1 {
			r.Doubled++
		}
	}
	add := func(path Path, v pathOutcome) { r.Paths = append(r.Paths, PathReport{path, v.result, v.detail}) }
	maxUnits := uint64(c.config.MaxDelay / c.client.Ladder.Config().Unit)
	topLevel := bits.Len64(maxUnits) - 1
	add(PathLevels, c.evaluateProbes(few, fmt.Sprintf("each level up to %02d", topLevel)))
	add(PathChain, c.evaluateChain(many))
	entry := c.evaluateEntry()
	add(PathEntry, entry)
	add(PathHolding, c.evaluateHolding())
	add(PathParking, c.evaluateParking(entry))
}

func (c *canary) describeProblem(p Probe) string {
	switch {
	case p.Arrived == 0:
		return "did not arrive"
	case p.Lateness < 0:
		return fmt.Sprintf("was %s early", -p.Lateness.Round(time.Microsecond))
	case p.Lateness > c.config.Tolerance:
		return fmt.Sprintf("was %s late", p.Lateness.Round(time.Microsecond))
	case p.Arrived > 1:
		return fmt.Sprintf("arrived %d times", p.Arrived)
	}
	return ""
}

// evaluateProbes returns PathFailed for the first probe that has a problem, or else PathPassed.
func (c *canary) evaluateProbes(probes []Probe, passedDetail string) pathOutcome {
	for _, p := range probes {
		route := fmt.Sprintf("%d levels", p.Hops)
		if p.Level >= 0 {
			route = c.client.Ladder.Level(p.Level)
		}
		if fault := c.describeProblem(p); fault != "" {
			return pathOutcome{PathFailed, fmt.Sprintf("a message of %s through %s %s", p.Delay, cmp.Or(p.Queue, route), fault)}
		}
	}
	return pathOutcome{PathPassed, passedDetail}
}

func (c *canary) evaluateChain(probes []Probe) pathOutcome {
	switch config := c.client.Ladder.Config(); {
	case config.Levels < minChainLevels:
		return pathOutcome{PathSkipped, fmt.Sprintf("the ladder has fewer than %d levels", minChainLevels)}
	case len(probes) == 0:
		return pathOutcome{PathSkipped, fmt.Sprintf("%d levels take %s, but the longest delay to test is %s", minChainLevels, minChainUnits*config.Unit, c.config.MaxDelay)}
	}
	longest := slices.MaxFunc(probes, func(a, b Probe) int { return cmp.Compare(a.Hops, b.Hops) })
	return c.evaluateProbes(probes, fmt.Sprintf("one message through %d levels", longest.Hops))
}

func (c *canary) evaluateHolding() pathOutcome {
	v := c.evaluateProbes(c.report.Holding, "each holding queue")
	switch {
	case c.holdingSkipped != "":
		return pathOutcome{PathSkipped, c.holdingSkipped}
	case v.result == PathPassed && c.report.HoldingUntested != "":
		return pathOutcome{PathSkipped, c.report.HoldingUntested}
	}
	return v
}

func (c *canary) evaluateEntry() pathOutcome {
	switch fault := c.describeProblem(c.entryProbe); {
	case c.entrySetup.result != PathPassed:
		return c.entrySetup
	case fault != "" && c.describeProblem(c.report.Probes[0]) != "":
		return pathOutcome{PathSkipped, "its message passes level 00, which has failed"}
	case fault != "":
		return pathOutcome{PathFailed, "a message through " + c.entryName() + " " + fault}
	case c.entryKeyLost:
		return pathOutcome{PathFailed, "a message through " + c.entryName() + " lost its routing key"}
	}
	return pathOutcome{PathPassed, "a message through level 00, a splitter and an entry queue"}
}

// evaluateParking combines the results of two test messages. The first is unroutable and has no
// delay. The second, strayProbe, is dead-lettered through an alternate exchange. Before that,
// strayProbe passes the entry queue of [PathEntry], so its result counts only if that path works.
func (c *canary) evaluateParking(entry pathOutcome) pathOutcome {
	switch fault := c.describeProblem(c.strayProbe); {
	case c.parkingOutcome.result == PathFailed:
		return c.parkingOutcome
	case entry.result == PathPassed && fault != "":
		return pathOutcome{PathFailed, "a dead letter through an alternate exchange " + fault}
	case entry.result == PathPassed && c.parkingOutcome.result == PathPassed:
		return pathOutcome{PathPassed, "a message into the parking queue, and a dead letter through an alternate exchange"}
	}
	return c.parkingOutcome
}

// A Probe is one message of a canary.
type Probe struct {
	// Delay is the delay that the message was published with.
	Delay time.Duration `json:"delay_ns"`
	// Level is the level that the message waited in, or -1 if there were several or none.
	Level int `json:"level"`
	// Hops is the number of queues that the message waited in.
	Hops int `json:"hops"`
	// Arrived is how many times the message arrived.
	Arrived int `json:"arrived"`
	// Lateness is how long after its due time the message first arrived, by this machine's clock.
	// It includes the time to send the message. Negative means early.
	Lateness time.Duration `json:"lateness_ns"`
	// Queue is the holding queue that the message waited in, or "".
	Queue string `json:"queue,omitempty"`
}

// setLevelAndHops takes a delay in ladder units. The message waits in one level for each set bit.
func (p *Probe) setLevelAndHops(units uint64) {
	p.Hops = bits.OnesCount64(units)
	p.Level = -1
	if p.Hops == 1 {
		p.Level = bits.TrailingZeros64(units)
	}
}
