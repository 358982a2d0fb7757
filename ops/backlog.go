package ops

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// A Backlog is the recent history of a queue's length, from the broker's statistics.
type Backlog struct {
	// Lengths are samples of the queue's ready plus unacknowledged messages. The first was taken at
	// the time From, and the others follow at intervals of Step. The last is some seconds old.
	Lengths []int64       `json:"lengths"`
	From    time.Time     `json:"from"`
	Step    time.Duration `json:"step_ns"`
	// In and Out are rates in messages a second. They cover the last half minute. If the queue
	// peaked in that time and has shrunk steadily since, they cover only the time after the peak.
	//
	// Out counts acknowledged messages, including failed attempts, and is 0 if the broker's
	// rates_mode is none. The rate In is computed as Out plus Growth, because RabbitMQ does not
	// count the messages that arrive from a ladder.
	In  float64 `json:"in"`
	Out float64 `json:"out"`
	// LastOut is the time of the first sample after the latest acknowledgement. It is zero if no
	// message was acknowledged since From.
	LastOut time.Time `json:"last_out,omitzero"`
	// OutUnknown is true if Out is 0, and the statistics show no unacknowledged delivery either.
	// Consumers may be working nevertheless, because RabbitMQ does not count those of AMQP 1.0.
	OutUnknown bool `json:"out_unknown,omitempty"`
	// Growth is how many messages a second the queue has gained, over the same period as In and
	// Out. It is negative if the queue shrinks.
	Growth float64 `json:"growth"`
	// Published counts the messages that clients have published directly to the queue.
	Published int64 `json:"published"`
}

const (
	rateSampleInterval = 5 * time.Second // the shortest that the broker offers
	rateWindow         = 30 * time.Second
)

// Backlogs returns the recent history of the named queues. The age argument says how far back to
// go. It must be from five minutes to an hour, which is all that RabbitMQ keeps by default. The
// result omits queues that are missing or have no statistics. If the operator has no ManagementURL,
// the error wraps [ladder.ErrInvalidConfig].
func (o *Operator) Backlogs(ctx context.Context, age time.Duration, queues ...string) (map[string]Backlog, error) {
	switch {
	case o.client.Management == nil:
		return nil, fmt.Errorf("%w: ManagementURL is empty: only the management API has the past of a queue", ladder.ErrInvalidConfig)
	case age < 5*time.Minute || age > time.Hour:
		return nil, fmt.Errorf("%w: age %s: must be from 5m to 1h", ladder.ErrInvalidConfig, age)
	}
	step := 2 * rateSampleInterval
	if age > 10*time.Minute {
		step = time.Minute
	}
	var mu sync.Mutex
	list := func(into map[string]management.Course, pattern string, age, step time.Duration) func() error {
		return func() error {
			listed, err := o.client.Management.Courses(ctx, o.client.VHost, pattern, age, step)
			mu.Lock()
			defer mu.Unlock()
			for _, c := range listed {
				into[c.Name] = c
			}
			return err
		}
	}
	long := map[string]management.Course{}
	short := map[string]management.Course{}
	var calls []func() error
	for _, pattern := range broker.ExactPatterns(queues) {
		calls = append(calls,
			list(long, pattern, age.Truncate(step), step),
			list(short, pattern, rateWindow+rateSampleInterval, rateSampleInterval),
		)
	}
	if err := o.client.Concurrently(calls); err != nil {
		return nil, err
	}
	all := map[string]Backlog{}
	for name, past := range long {
		if recent, ok := short[name]; ok && len(past.Messages) > 0 {
			all[name] = newBacklog(past, recent, step)
		}
	}
	return all, nil
}

func newBacklog(long, short management.Course, step time.Duration) Backlog {
	b := Backlog{From: time.UnixMilli(long.Messages[0].At), Step: step, Published: short.Published}
	for _, p := range long.Messages {
		b.Lengths = append(b.Lengths, p.N)
	}
	if n := len(short.Messages); n > 0 { // the long history's last sample can be a minute old
		b.Lengths[len(b.Lengths)-1] = short.Messages[n-1].N
	}
	from := shrinkStartTime(short.Messages)
	b.Growth = changePerSecond(short.Messages, from)
	b.Out = max(0, changePerSecond(short.Settled, from))
	b.In = max(0, b.Out+b.Growth)
	b.LastOut = cmp.Or(lastRise(short.Settled), lastRise(long.Settled))
	b.OutUnknown = b.Out == 0 && short.Unsettled <= 0
	return b
}

// lastRise returns the time of the last sample that is higher than the one before it, or zero.
func lastRise(points []management.Point) time.Time {
	for i := len(points) - 1; i > 0; i-- {
		if points[i].N > points[i-1].N {
			return time.UnixMilli(points[i].At)
		}
	}
	return time.Time{}
}

// shrinkStartTime returns the time of the queue's peak length if the queue has shrunk steadily
// since then, for at least two samples. Otherwise it returns 0. Rates are measured from that peak,
// because earlier growth does not predict when the queue will be empty.
func shrinkStartTime(lengths []management.Point) int64 {
	last := len(lengths) - 2 // skip the newest sample, whose interval is incomplete
	peak := last
	for peak > 0 && lengths[peak-1].N > lengths[peak].N {
		peak--
	}
	if last-peak < 2 || slices.ContainsFunc(lengths[:peak], func(p management.Point) bool { return p.N > lengths[peak].N }) {
		return 0
	}
	return lengths[peak].At
}

// changePerSecond returns the slope of the samples since startMillis, a Unix time. It ignores the
// newest sample, whose interval is incomplete.
func changePerSecond(points []management.Point, startMillis int64) float64 {
	for len(points) > 3 && points[0].At < startMillis {
		points = points[1:]
	}
	if len(points) < 3 {
		return 0
	}
	first, last := points[0], points[len(points)-2]
	const millisPerSecond = 1000
	elapsedMillis := max(1, last.At-first.At)
	return millisPerSecond * float64(last.N-first.N) / float64(elapsedMillis)
}
