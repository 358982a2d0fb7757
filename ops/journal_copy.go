package ops

import (
	"context"
	"errors"
	"fmt"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/change"
)

// CopyJournal copies this ladder's journal into the journal of another ladder, which can be on
// another broker. Call CopyJournal after [Operator.Move] and before [Operator.Remove], so that the
// other ladder has the history and the list of retries. The source journal is not changed.
//
// CopyJournal returns how many batches of records it has copied. It skips batches that the target
// already has, so you can call it again after an error or an interruption. The copies are appended
// to the target stream. If that stream then exceeds its size limit, RabbitMQ deletes the stream's
// earlier records before the copies.
//
// The error wraps [ErrNoJournal] if one of the two ladders has no journal.
func (o *Operator) CopyJournal(ctx context.Context, to *Operator) (batches int, err error) {
	if to == nil {
		return 0, fmt.Errorf("%w: the ladder to copy the journal to is nil", ladder.ErrInvalidConfig)
	}
	c, err := change.NewJournalCopy(ctx, &to.client)
	if errors.Is(err, broker.ErrNoStream) {
		return 0, noJournalError(to.client.Ladder)
	}
	if err != nil {
		return 0, err
	}
	if err = c.From(ctx, &o.client); errors.Is(err, broker.ErrNoStream) {
		err = noJournalError(o.client.Ladder)
	}
	return c.Copied, err
}
