package ops

import (
	"context"

	"github.com/rabbitladder/ladder/ops/internal/change"
)

// HasEntries reports whether the broker has entry queues of the ladder, or their exchanges. Earlier
// versions and [ladder.Ladder.Remove] leave these behind. [Operator.Remove] deletes them.
// HasEntries needs the management API.
func (o *Operator) HasEntries(ctx context.Context) (bool, error) {
	queues, exchanges, err := change.ListEntries(ctx, &o.site)
	return len(queues)+len(exchanges) > 0, err
}
