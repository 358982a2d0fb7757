package snapshot

import (
	"context"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// A history has the broker's measurements of a level queue, newest first. RabbitMQ does not count
// delivered dead letters, so only the trend of the measurements shows whether dead letters are
// stuck. Measurements are assumed to be HistoryInterval apart. If the broker measures less often,
// detection takes longer.
type history []measurement

type measurement struct{ total, deadLetters, Unacknowledged int64 }

// HistoryInterval is the time between two measurements.
const HistoryInterval = 5 * time.Second

// Dead letters count as stuck after one of these times. Weaker evidence needs a longer window.
const (
	ShortWindow  = 15 * time.Second
	MediumWindow = 30 * time.Second
	longWindow   = 2 * time.Minute
	// maxStuckGrowth is in dead letters per HistoryInterval. Faster growth suggests an overloaded
	// broker rather than stuck messages.
	maxStuckGrowth = 100
)

func newHistory(past []management.Sample) (h history) {
	for _, s := range slices.CompactFunc(slices.Clone(past), management.Sample.Repeats) {
		h = append(h, measurement{
			total:          s.Messages,
			deadLetters:    s.Messages - s.Ready - s.Unacknowledged,
			Unacknowledged: s.Unacknowledged,
		})
	}
	return h
}

// needsOlderSamples reports whether older measurements could change the result of isStuck.
func (h history) needsOlderSamples() bool {
	drained := func(m measurement) bool { return m.deadLetters+m.Unacknowledged == 0 }
	return len(h) <= int(longWindow/HistoryInterval) && !slices.ContainsFunc(h, drained)
}

// windowStats summarizes the most recent measurements of a history.
type windowStats struct {
	Min     measurement
	peaks   int   // how many measurements have more dead letters than some later measurement
	growth  int64 // average increase of the dead letters per HistoryInterval
	changed bool  // the measurements are not all equal
}

// Last summarizes the latest period of length d. A history shorter than d gives the zero value.
func (h history) Last(d time.Duration) windowStats {
	steps := int(d / HistoryInterval)
	if len(h) <= steps {
		return windowStats{}
	}
	s := windowStats{Min: h[0], growth: (h[0].deadLetters - h[steps].deadLetters) / int64(steps)}
	for _, m := range h[1 : steps+1] {
		if m.deadLetters > s.Min.deadLetters {
			s.peaks++
		}
		s.Min = measurement{
			total:          min(s.Min.total, m.total),
			deadLetters:    min(s.Min.deadLetters, m.deadLetters),
			Unacknowledged: min(s.Min.Unacknowledged, m.Unacknowledged),
		}
		s.changed = s.changed || m != h[0]
	}
	return s
}

// MinDeadLetters returns the lowest number of dead letters in the last MediumWindow.
func (h history) MinDeadLetters() int64 { return h.Last(MediumWindow).Min.deadLetters }

// neverDrained reports whether there were dead letters all the time, and their number never fell.
func (s windowStats) neverDrained() bool { return s.Min.deadLetters > 0 && s.peaks == 0 }

// isStuck reports whether the level's dead letters are stuck. c says whether a cause is known.
func (h history) isStuck(c Cause) bool {
	short, long := h.Last(ShortWindow), h.Last(longWindow)
	// Certain and possible causes use the same window on purpose. When a consumer makes room in a
	// full queue, a certain cause becomes a possible one, and that should not change the result.
	if c == CertainCause && short.Min.deadLetters > 0 {
		return true
	}
	stalled := short.neverDrained() && (!short.changed || h[0].deadLetters >= WorkerPrefetch)
	blocked := short.Min.deadLetters >= WorkerPrefetch || stalled
	if c == PossibleCause && blocked {
		return true
	}
	// Dead letters that were stuck in an earlier window count as stuck until their number falls.
	for i := 0; h[i:].Last(MediumWindow).neverDrained(); i++ {
		then := h[i:].Last(MediumWindow)
		fullWithoutOverload := h[i].deadLetters >= WorkerPrefetch && then.growth < maxStuckGrowth
		if !then.changed || fullWithoutOverload {
			return true
		}
	}
	const tolerated = 3 // peaks caused by healthy messages that overtake a few stuck ones
	return long.Min.deadLetters > 0 && long.peaks <= tolerated
}

// mayBeStuck reports whether the dead letters have stopped draining, but too recently to be sure.
func (h history) mayBeStuck() bool {
	if h[0].deadLetters >= WorkerPrefetch && h.Last(ShortWindow).peaks == 0 {
		return true
	}
	return h.Last(MediumWindow).neverDrained()
}

// historyRanges are the time ranges that fetchHistory requests, in order. RabbitMQ keeps detailed
// samples for ten minutes by default, but for less than a minute with its example configuration.
var historyRanges = []struct{ age, step time.Duration }{
	{age: 50 * time.Second, step: HistoryInterval},
	{age: 9 * time.Minute, step: HistoryInterval},
	{age: time.Hour, step: time.Minute},
}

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
		earlier = slices.DeleteFunc(earlier, func(s management.Sample) bool { return s.At >= oldest })
		past = append(past, earlier...)
	}
	return q, past, err
}
