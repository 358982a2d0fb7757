package ops

import (
	"context"

	"github.com/rabbitladder/ladder/internal/session"
)

// Realign republishes each waiting message with the rest of its delay. Call Realign after an
// outage. Otherwise, messages that should have changed levels during the outage are late, by up to
// the length of the outage. Realign calls progress, if not nil, after each batch.
//
// Publishers and consumers can keep running. Interruptions and clocks are handled as in
// [Operator.Move]. Messages whose header ladder-not-before is missing or impossible stay as they
// are, and Result.Errors names them. Realign skips messages that another client is reading; see
// Result.Shared. Messages that would lose their UserId stay as they are too; see [ErrUserID]. If
// another realignment, a move or a scan is running, Realign waits for its end.
//
// Realign also repairs a blocked holding queue, by sending its ready messages through the levels.
// If such a message is past its ladder-not-before, the publisher's clock may be behind. The message
// then waits for its whole delay again, so that it cannot be early. The exception is a delay that
// exceeds the time since ladder-not-before by more than [Config].Allowance. That message stays
// until it expires, and Result.Errors names it. The due messages behind it are delivered either
// way.
//
// Realign needs a ladder of this library's own format, and the management API to compare clocks.
func (o *Operator) Realign(ctx context.Context, progress func(Result), options ...RepublishOption) (Result, error) {
	r, err := o.newPass(ctx, realigning, progress)
	if err != nil {
		return Result{}, err
	}
	r.dropUserIDs = newReadOptions(options).dropUserIDs
	_, end := o.beginAction(ctx, ActionRealign, "")
	err = r.run(ctx, func(s *session.Session) error { return r.republishAll(ctx, s) })
	end(r.result.Done, err)
	return r.result, err
}
