package ops

import (
	"context"

	"github.com/rabbitladder/ladder/ops/internal/change"
)

// Cleaned names the objects that [Operator.Clean] has deleted.
type Cleaned struct {
	Queues    []string `json:"queues"`
	Exchanges []string `json:"exchanges"`
	// Bindings has the bindings that were deleted without their exchange, as "KEY of EXCHANGE".
	Bindings []string `json:"bindings,omitempty"`
}

// Clean deletes the [Leftovers] of deleted queues: each deleted queue's failed queue, entry queue
// and the exchanges of its route. Clean keeps any queue that holds messages.
// It also keeps a failed queue that has a consumer or a binding, is a dead-letter target, or is
// named in Config.FailedQueues. Pending retries of a deleted queue are parked when they fall due.
//
// If one of Report.Exchanges was deleted or is no longer bound to the ladder, Clean deletes the
// ladder's objects in front of it. It deletes the routes of short-lived queues that are gone, too.
//
// Clean also deletes the exchanges that interrupted replays have left behind. A replay that is
// still running loses its exchange too: the replay reports errors, and its remaining messages stay
// in the failed queue.
//
// Clean takes 15 seconds if there are leftovers. If a queue is declared again during that time, its
// objects stay. Clean needs the management API, [OperatorPermissions], and configure and read
// permission for the failed queues. After an error, the result lists the objects deleted so far.
func (o *Operator) Clean(ctx context.Context) (Cleaned, error) {
	c := &change.Cleanup{Client: &o.client, Queues: []string{}, Exchanges: []string{}}
	err := change.RequireStatistics(ctx, &o.client)
	if err == nil {
		err = c.Run(ctx)
	}
	return Cleaned{Queues: c.Queues, Exchanges: c.Exchanges, Bindings: c.Bindings}, err
}
