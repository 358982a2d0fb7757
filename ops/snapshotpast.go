package ops

import (
	"context"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/internal/management"
)

// periods are the requests for a queue's past. RabbitMQ's example configuration keeps details for
// less than a minute, and its default for ten.
var periods = []struct{ age, step time.Duration }{{50 * time.Second, historyStep}, {9 * time.Minute, historyStep}, {time.Hour, time.Minute}}

// pastOf returns a queue and its samples, newest first. It reads further back while needsMore
// returns true, up to an hour.
func (o *Operator) pastOf(ctx context.Context, queue string, needsMore func([]management.Sample) bool) (management.Queue, []management.Sample, error) {
	q, past, err := o.site.Management.History(ctx, o.site.VHost, queue, periods[0].age, periods[0].step)
	for _, period := range periods[1:] {
		if err != nil || len(past) == 0 || !needsMore(past) {
			break
		}
		var earlier []management.Sample
		_, earlier, err = o.site.Management.History(ctx, o.site.VHost, queue, period.age, period.step)
		oldest := past[len(past)-1].At
		past = append(past, slices.DeleteFunc(earlier, func(s management.Sample) bool { return s.At >= oldest })...)
	}
	return q, past, err
}
