package overview

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/ops"
)

var noon = time.Date(2026, 12, 24, 12, 0, 0, 0, time.UTC)

func TestWhenABacklogIsGone(t *testing.T) {
	t.Parallel()
	queue := func(ready int64, growth float64) Queue {
		return Queue{Ready: &ready, Stats: &ops.Backlog{Growth: growth}, now: noon}
	}
	assert.Equal(t, noon.Add(9*time.Minute), queue(2160, -4).DrainedAt())
	paused := queue(2160, -4)
	paused.Paused = true
	for name, q := range map[string]Queue{
		"growing": queue(2160, 1), "standing": queue(2160, 0), "small": queue(3, -1), "endless": queue(1<<50, -0.01), "paused": paused, "unknown": {},
	} {
		assert.Zero(t, q.DrainedAt(), name)
	}
}

func TestTrouble(t *testing.T) {
	t.Parallel()
	queue := func(ready, unacked, consumers int64, out, growth float64, lengths ...int64) Queue {
		q := Queue{Ready: &ready, Unacknowledged: &unacked, Consumers: &consumers, now: noon}
		if lengths != nil {
			q.Stats = &ops.Backlog{Out: out, Growth: growth, Lengths: lengths, From: noon, Step: time.Minute}
		}
		return q
	}
	paused, held := queue(50, 0, 0, 0, 0, 50, 50), queue(0, 0, 0, 0, 0)
	paused.Paused, held.Hold = true, &ops.Hold{}
	refilled, ended, uncounted := queue(2, 1, 1, 0, 0, 3, 3, 3, 3, 3, 3, 3), queue(2, 1, 1, 0, 0, 3, 3, 3, 3, 3, 3, 3), queue(2, 1, 1, 0, 0, 3, 3, 3, 3, 3, 3)
	refilled.Stats.LastOut, ended.Stats.LastOut, uncounted.Stats.OutUnknown = noon.Add(2*time.Minute), noon.Add(time.Minute), true
	for name, c := range map[string]struct {
		queue   Queue
		trouble Trouble
		state   string
	}{
		"idle":                       {queue(0, 0, 1, 0, 0, 0, 0), "", "running"},
		"before a deployment":        {queue(0, 0, 0, 0, 0, 0, 0), "", "no consumer"},
		"not counted":                {Queue{}, "", "unknown"},
		"paused":                     {paused, "", "paused"},
		"held and empty":             {held, HoldingBack, "holding back"},
		"one forgotten message":      {queue(1, 0, 0, 0, 0), NoConsumer, "no consumer"},
		"slow rate limit":            {queue(5, 0, 0, 0.1, 0, 5, 5), "", "running"},
		"handlers hang":              {queue(2, 20, 1, 0, 0, 21, 21, 21, 21, 21, 22), Stalled, "stalled"},
		"first long jobs":            {queue(40, 20, 1, 0, 0, 0, 60, 60), Backlog, "running"},
		"long jobs keep coming":      {refilled, "", "running"},
		"hanging after some jobs":    {ended, Stalled, "stalled"},
		"acks are not counted":       {uncounted, "", "running"},
		"a burst has just come":      {queue(2, 20, 1, 0, 0, 0, 22), "", "running"},
		"slow handler":               {queue(0, 1, 1, 0, 0, 0, 0, 0, 1, 1, 1), "", "running"},
		"all prefetched and hanging": {queue(0, 3, 1, 0, 0, 3, 3, 3, 3, 3, 3), Stalled, "stalled"},
		"busy":                       {queue(261, 20, 1, 400, 0, 0, 281), "", "running"},
		"growing":                    {queue(90, 1, 1, 2, 1, 30, 91), FallingBehind, "running"},
		"steady":                     {queue(90, 1, 1, 2, 0, 91, 91), Backlog, "running"},
		"no statistics":              {queue(90, 1, 1, 0, 0), Backlog, "running"},
		"shrinking without rates":    {queue(90, 1, 1, 0, -1, 150, 91), CatchingUp, "running"},
	} {
		assert.Equal(t, c.trouble, c.queue.Trouble(), name)
		assert.Equal(t, c.state, c.queue.State().Name, name)
	}
}

func TestQuietConsumersAreNamedBeforeTheyCountAsStalled(t *testing.T) {
	t.Parallel()
	report, stats := &ops.Report{}, map[string]ops.Backlog{
		"new":       {Lengths: []int64{0, 3}},
		"working":   {Lengths: []int64{3, 3}, Out: 1},
		"shrinking": {Lengths: []int64{4, 3}, OutUnknown: true},
		"quiet":     {Lengths: []int64{0, 3, 3}},
		"uncounted": {Lengths: slices.Repeat([]int64{3}, 60), OutUnknown: true},
		"stalled":   {Lengths: slices.Repeat([]int64{3}, 60)},
	}
	for _, name := range slices.Sorted(maps.Keys(stats)) {
		b := stats[name]
		b.From, b.Step = noon, time.Minute
		stats[name] = b
		report.Queues = append(report.Queues, ops.ConsumerQueue{Queue: name, Ready: new(int64(2)), Consumers: new(int64(1))})
	}
	assert.Contains(t, New(report, nil, stats, "").Undecided(), "whether the consumers of quiet, uncounted are working")
	assert.Empty(t, New(report, nil, stats, "stalled").Undecided())
}
