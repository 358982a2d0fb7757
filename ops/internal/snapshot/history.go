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
type history []measurement

type measurement struct{ total, deadLetters, Unacknowledged int64 }

// HistoryStep is the time between two measurements.
const HistoryStep = 5 * time.Second

// The weaker the evidence, the longer dead letters must stay to count as stuck.
const (
	ShortStay  = 15 * time.Second
	MediumStay = 30 * time.Second
	longWindow = 2 * time.Minute
	// maxStuckGrowth is in messages per step. The backlog of an overloaded broker changes faster.
	maxStuckGrowth = 100
)

func newHistory(past []management.Sample) (h history) {
	for _, s := range slices.CompactFunc(slices.Clone(past), management.Sample.Repeats) {
		h = append(h, measurement{s.Messages, s.Messages - s.Ready - s.Unacknowledged, s.Unacknowledged})
	}
	return h
}

// needsOlderSamples tells whether older measurements could change a verdict.
func (h history) needsOlderSamples() bool {
	return len(h) <= int(longWindow/HistoryStep) && !slices.ContainsFunc(h, func(m measurement) bool { return m.deadLetters+m.Unacknowledged == 0 })
}

// A windowStats sums up the last part of a history.
type windowStats struct {
	Least   measurement
	peaks   int   // moments with more dead letters than a later one
	growth  int64 // of the dead letters, per step
	changed bool  // any number
}

// Last returns the zero stretch if the history is shorter than d.
func (h history) Last(d time.Duration) windowStats {
	steps := int(d / HistoryStep)
	if len(h) <= steps {
		return windowStats{}
	}
	s := windowStats{Least: h[0], growth: (h[0].deadLetters - h[steps].deadLetters) / int64(steps)}
	for _, m := range h[1 : steps+1] {
		if m.deadLetters > s.Least.deadLetters {
			s.peaks++
		}
		s.Least = measurement{min(s.Least.total, m.total), min(s.Least.deadLetters, m.deadLetters), min(s.Least.Unacknowledged, m.Unacknowledged)}
		s.changed = s.changed || m != h[0]
	}
	return s
}

// neverDrained tells whether there were dead letters all the time, and their number never fell.
func (s windowStats) neverDrained() bool { return s.Least.deadLetters > 0 && s.peaks == 0 }

// isStuck tells whether the level's dead letters do not leave.
func (h history) isStuck(c Cause) bool {
	short, long := h.Last(ShortStay), h.Last(longWindow)
	// Both causes need the same time, so the finding stays when a consumer makes room in a full queue.
	blocked := short.Least.deadLetters >= Blocking || short.neverDrained() && (!short.changed || h[0].deadLetters >= Blocking)
	if c == CertainCause && short.Least.deadLetters > 0 || c == PossibleCause && blocked {
		return true
	}
	// A standstill that was once evident lasts until the number falls.
	for i := 0; h[i:].Last(MediumStay).neverDrained(); i++ {
		if then := h[i:].Last(MediumStay); !then.changed || h[i].deadLetters >= Blocking && then.growth < maxStuckGrowth {
			return true
		}
	}
	const tolerated = 3 // moments at which other messages pass a few stuck ones
	return long.Least.deadLetters > 0 && long.peaks <= tolerated
}

// mayBeStuck tells whether a standstill may have begun.
func (h history) mayBeStuck() bool {
	return h[0].deadLetters >= Blocking && h.Last(ShortStay).peaks == 0 || h.Last(MediumStay).neverDrained()
}

// historyRanges are the requests for a queue's past. RabbitMQ's example configuration keeps details for
// less than a minute, and its default for ten.
var historyRanges = []struct{ age, step time.Duration }{{50 * time.Second, HistoryStep}, {9 * time.Minute, HistoryStep}, {time.Hour, time.Minute}}

// fetchHistory returns a queue and its samples, newest first. It reads further back while needsMore
// returns true, up to an hour.
func fetchHistory(ctx context.Context, client *broker.Client, queue string, needsMore func([]management.Sample) bool) (management.Queue, []management.Sample, error) {
	q, past, err := client.Management.History(ctx, client.VHost, queue, historyRanges[0].age, historyRanges[0].step)
	for _, period := range historyRanges[1:] {
		if err != nil || len(past) == 0 || !needsMore(past) {
			break
		}
		var earlier []management.Sample
		_, earlier, err = client.Management.History(ctx, client.VHost, queue, period.age, period.step)
		oldest := past[len(past)-1].At
		past = append(past, slices.DeleteFunc(earlier, func(s management.Sample) bool { return s.At >= oldest })...)
	}
	return q, past, err
}
