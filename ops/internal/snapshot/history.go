package snapshot

import (
	"context"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// A history has the broker's measurements of a level, newest first. RabbitMQ does not count the
// dead letters that leave, so only the course of these numbers shows a standstill. Each measurement
// counts as a HistoryStep: a broker that measures less often needs longer to prove one.
type history []moment

type moment struct{ all, dead, Unacknowledged int64 }

// HistoryStep is the time between two measurements.
const HistoryStep = 5 * time.Second

// The weaker the evidence, the longer dead letters must stay to count as stuck.
const (
	ShortStay  = 15 * time.Second
	MediumStay = 30 * time.Second
	longStay   = 2 * time.Minute
	// slowGrowth is in messages per step. The backlog of an overloaded broker changes faster.
	slowGrowth = 100
)

func newHistory(past []management.Sample) (h history) {
	for _, s := range slices.CompactFunc(slices.Clone(past), management.Sample.Repeats) {
		h = append(h, moment{s.Messages, s.Messages - s.Ready - s.Unacknowledged, s.Unacknowledged})
	}
	return h
}

// isOpen tells whether older measurements could change a verdict.
func (h history) isOpen() bool {
	return len(h) <= int(longStay/HistoryStep) && !slices.ContainsFunc(h, func(m moment) bool { return m.dead+m.Unacknowledged == 0 })
}

// A stretch sums up the last part of a history.
type stretch struct {
	Least   moment
	peaks   int   // moments with more dead letters than a later one
	growth  int64 // of the dead letters, per step
	changed bool  // any number
}

// Last returns the zero stretch if the history is shorter than d.
func (h history) Last(d time.Duration) stretch {
	steps := int(d / HistoryStep)
	if len(h) <= steps {
		return stretch{}
	}
	s := stretch{Least: h[0], growth: (h[0].dead - h[steps].dead) / int64(steps)}
	for _, m := range h[1 : steps+1] {
		if m.dead > s.Least.dead {
			s.peaks++
		}
		s.Least = moment{min(s.Least.all, m.all), min(s.Least.dead, m.dead), min(s.Least.Unacknowledged, m.Unacknowledged)}
		s.changed = s.changed || m != h[0]
	}
	return s
}

// lingers tells whether there were dead letters all the time, and their number never fell.
func (s stretch) lingers() bool { return s.Least.dead > 0 && s.peaks == 0 }

// isStuck tells whether the level's dead letters do not leave.
func (h history) isStuck(c Cause) bool {
	short, long := h.Last(ShortStay), h.Last(longStay)
	// Both causes need the same time, so the finding stays when a consumer makes room in a full queue.
	blocked := short.Least.dead >= Blocking || short.lingers() && (!short.changed || h[0].dead >= Blocking)
	if c == CertainCause && short.Least.dead > 0 || c == PossibleCause && blocked {
		return true
	}
	// A standstill that was once evident lasts until the number falls.
	for i := 0; h[i:].Last(MediumStay).lingers(); i++ {
		if then := h[i:].Last(MediumStay); !then.changed || h[i].dead >= Blocking && then.growth < slowGrowth {
			return true
		}
	}
	const passing = 3 // moments at which other messages pass a few stuck ones
	return long.Least.dead > 0 && long.peaks <= passing
}

// isDoubtful tells whether a standstill may have begun.
func (h history) isDoubtful() bool {
	return h[0].dead >= Blocking && h.Last(ShortStay).peaks == 0 || h.Last(MediumStay).lingers()
}

// periods are the requests for a queue's past. RabbitMQ's example configuration keeps details for
// less than a minute, and its default for ten.
var periods = []struct{ age, step time.Duration }{{50 * time.Second, HistoryStep}, {9 * time.Minute, HistoryStep}, {time.Hour, time.Minute}}

// pastOf returns a queue and its samples, newest first. It reads further back while needsMore
// returns true, up to an hour.
func pastOf(ctx context.Context, at *broker.Client, queue string, needsMore func([]management.Sample) bool) (management.Queue, []management.Sample, error) {
	q, past, err := at.Management.History(ctx, at.VHost, queue, periods[0].age, periods[0].step)
	for _, period := range periods[1:] {
		if err != nil || len(past) == 0 || !needsMore(past) {
			break
		}
		var earlier []management.Sample
		_, earlier, err = at.Management.History(ctx, at.VHost, queue, period.age, period.step)
		oldest := past[len(past)-1].At
		past = append(past, slices.DeleteFunc(earlier, func(s management.Sample) bool { return s.At >= oldest })...)
	}
	return q, past, err
}
