package ops

import (
	"context"
	"errors"
	"fmt"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/site"
)

// ErrDelayedRetry means that a queue was not read, because it has a delayed retry (RabbitMQ 4.3).
// It would hide each message that is put back. All operations that list, replay, drop or move
// messages check this, but only if they can reach the management API.
var ErrDelayedRetry = errors.New("ladder: the queue hides messages that are read and put back")

const delayedRetryType = "delayed-retry-type"

// delaysReturns tells whether a queue hides messages that are put back. The type "failed" spares
// those of a nack, but not those of a reader that is interrupted.
func (s *snapshot) delaysReturns(q management.Queue) bool {
	kind := s.setting(q, delayedRetryType)
	least, _ := integer(s.setting(q, "delayed-retry-min"))
	return q.Type == string(ladder.Quorum) && kind != nil && kind != "disabled" && least > 0
}

// requireReadable returns [ErrDelayedRetry] if the management API shows a delayed retry.
func (o *Operator) requireReadable(ctx context.Context, with *session.Session, queue string) error {
	s := &snapshot{version: with.Version()}
	if v, known := site.ParseVersion(s.version); o.site.Management == nil || known && v.Before(4, 3, 0) {
		return nil
	}
	q, err := o.site.Management.Queue(ctx, o.site.VHost, queue)
	if err == nil && q.Type == string(ladder.Quorum) {
		_ = o.lookAtPolicies(ctx, s) // without them, the queue's effective definition decides
	}
	switch {
	case s.delaysReturns(q):
		advice := `override its argument with a policy that sets this key to "disabled"`
		for _, p := range s.policyValues(q, delayedRetryType) {
			advice = "change " + p.source + " so that it does not apply to the queue"
		}
		return fmt.Errorf("%w: %s has %s: %s, and try again", ErrDelayedRetry, queue, delayedRetryType, advice)
	case err == nil || errors.Is(err, management.ErrNotFound):
		return ctx.Err()
	case site.CanContinueWithoutAPI(ctx, err):
		o.site.Logger.WarnContext(ctx, "ladder: reading a queue without knowing whether a policy hides returned messages", "queue", queue, "error", err)
		return nil
	}
	return err
}

// unguarded returns an operator that reads queues without asking the management API first. The
// caller has checked ReadingHarms.
func (o *Operator) unguarded() *Operator {
	other := *o
	other.site.Management = nil
	return &other
}
