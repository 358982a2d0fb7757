package ops

import (
	"fmt"
	"slices"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/ops/internal/site"
	"github.com/rabbitladder/ladder/ops/internal/survey"
)

// checkConsumerQueue returns an error if a consumer's queue or failed queue cannot have this name.
// It accepts the parking queue, whose messages wait for nothing, and other names with the ladder's
// prefix.
func checkConsumerQueue(l *ladder.Ladder, name string) error {
	names, ofEntry := entry.Owner(l.String(), name)
	if ofEntry && names.Queue() == name || name != l.ParkingQueue() && slices.Contains(survey.QueueNames(site.Joined(l.Topology(), l.Holding())), name) {
		return fmt.Errorf("%w: queue %q belongs to the ladder: a consumer's queue and its failed queue must have other names",
			ladder.ErrInvalidConfig, name)
	}
	return checkQueueName(name)
}
