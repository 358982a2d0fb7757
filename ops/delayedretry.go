package ops

import (
	"context"
	"errors"
	"fmt"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/site"
	"github.com/rabbitladder/ladder/ops/internal/survey"
)

// ErrDelayedRetry means that a queue was not read, because it has a delayed retry (RabbitMQ 4.3).
// It would hide each message that is put back. All operations that list, replay, drop or move
// messages check this, but only if they can reach the management API.
var ErrDelayedRetry = errors.New("ladder: the queue hides messages that are read and put back")

// requireReadable returns [ErrDelayedRetry] if the management API shows a delayed retry.
func (o *Operator) requireReadable(ctx context.Context, with *session.Session, queue string) error {
	s := &survey.Snapshot{Version: with.Version()}
	if v, known := site.ParseVersion(s.Version); o.site.Management == nil || known && v.Before(4, 3, 0) {
		return nil
	}
	q, err := o.site.Management.Queue(ctx, o.site.VHost, queue)
	if err == nil && q.Type == string(ladder.Quorum) {
		_ = survey.LookAtPolicies(ctx, &o.site, s) // without them, the queue's effective definition decides
	}
	switch {
	case s.DelaysReturns(q):
		advice := `override its argument with a policy that sets this key to "disabled"`
		for _, p := range s.PolicyValues(q, survey.DelayedRetryType) {
			advice = "change " + p.Source + " so that it does not apply to the queue"
		}
		return fmt.Errorf("%w: %s has %s: %s, and try again", ErrDelayedRetry, queue, survey.DelayedRetryType, advice)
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
