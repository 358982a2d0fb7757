package ops

import (
	"math/bits"
	"time"
)

// A CanaryReport is the result of [Operator.Canary].
type CanaryReport struct {
	Ladder string `json:"ladder"`
	// Probes are the messages for the levels, shortest delay first.
	Probes []Probe `json:"probes"`
	// Lost counts messages that did not arrive, Early those that arrived before they were due, Late
	// those that arrived more than the tolerance after it, and Doubled those that arrived more than
	// once.
	Lost    int `json:"lost"`
	Early   int `json:"early"`
	Late    int `json:"late"`
	Doubled int `json:"doubled"`
	// Holding are the messages for the holding queues. The counts include them.
	Holding []Probe `json:"holding,omitempty"`
	// HoldingUntested says why holding queues were not tested, although the broker offers them.
	HoldingUntested string `json:"holding_untested,omitempty"`
}

// all returns the probes in the order in which they are sent.
func (r *CanaryReport) all() []*Probe {
	var all []*Probe
	for _, probes := range [][]Probe{r.Holding, r.Probes} {
		for i := range probes {
			all = append(all, &probes[i])
		}
	}
	return all
}

// OK tells whether each message arrived once and on time.
func (r *CanaryReport) OK() bool { return r.Lost+r.Early+r.Late+r.Doubled == 0 }

// judge counts the messages that were lost, early, late or doubled.
func (r *CanaryReport) judge(config CanaryConfig) {
	for _, p := range r.all() {
		switch {
		case p.Arrived == 0:
			r.Lost++
		case p.Lateness < 0:
			r.Early++
		case p.Lateness > config.Tolerance:
			r.Late++
		}
		if p.Arrived > 1 {
			r.Doubled++
		}
	}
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

// waits sets the level and the hops of a delay of this many units.
func (p *Probe) waits(units uint64) {
	p.Hops, p.Level = bits.OnesCount64(units), -1
	if p.Hops == 1 {
		p.Level = bits.TrailingZeros64(units)
	}
}
