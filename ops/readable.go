package ops

import (
	"context"
	"errors"
	"fmt"
	"regexp"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// This file decides whether a queue's messages can be read and put back without harm.

// ErrDelayedRetry means that a queue was not read, because it uses RabbitMQ 4.3's delayed retry,
// which hides each requeued message for a while. All operations that list, replay, drop or move
// messages check for that feature, but only if they can reach the management API.
var ErrDelayedRetry = errors.New("ladder: the queue hides messages that are read and put back")

// checkReadable returns an error if a queue must not be read at all. Otherwise it returns the
// queue's delivery limit, if any, and how many messages the queue hides until their delivery time.
func (o *Operator) checkReadable(ctx context.Context, conn *session.Session, queue string) (limit *deliveryLimit, delayed int, err error) {
	if o.client.Management == nil {
		return nil, 0, o.checkReadableWithoutAPI(ctx, conn, queue, nil)
	}
	s := &snapshot.Snapshot{VHost: o.client.VHost, Broker: snapshot.Broker{Version: conn.Version()}}
	q, err := o.client.Management.Queue(ctx, o.client.VHost, queue)
	notQuorum := err == nil && q.Type != string(ladder.Quorum)
	switch {
	case errors.Is(err, management.ErrNotFound) || notQuorum:
		return nil, 0, ctx.Err()
	case err != nil && !o.isCautious && broker.CanContinueWithoutAPI(ctx, err):
		return nil, 0, o.checkReadableWithoutAPI(ctx, conn, queue, err)
	case err != nil:
		return nil, 0, err
	}
	_ = snapshot.ReadPolicies(ctx, &o.client, s) // on failure, q's effective policy definition is used
	if version.Before(s.Broker.Version, 4, 3, 0) || !s.DelaysRequeues(q) {
		return deliveryLimitOf(s, q), int(optional.OrZero(q.Delayed)), ctx.Err()
	}
	advice := `override its argument with a policy that sets this key to "disabled"`
	for _, p := range s.PolicyValues(q, snapshot.DelayedRetryType) {
		advice = excludeFrom(p)
	}
	return nil, 0, fmt.Errorf("%w: %s has %s: %s, and try again", ErrDelayedRetry, queue, snapshot.DelayedRetryType, advice)
}

// checkReadableWithoutAPI returns an error if a queue may have a delivery limit that a read could
// reach. The parameter apiErr is nil if the operator has no management API.
func (o *Operator) checkReadableWithoutAPI(ctx context.Context, conn *session.Session, queue string, apiErr error) error {
	// Unlike an outage, a missing URL or a wrong password does not end.
	isOutage := apiErr != nil && !errors.Is(apiErr, management.ErrRefused)
	if o.config.AllowUnseenPolicies || o.mayReadUnseen(conn, queue, isOutage) {
		if apiErr != nil {
			o.client.Logger.WarnContext(ctx, "ladder: could not check whether a policy hides or deletes messages that are put back, reading the queue anyway", "queue", queue, "error", apiErr)
		}
		return nil
	}
	if err := declare.CheckQueueExists(ctx, conn, queue); broker.IsNotFound(err) {
		return o.explainReadError(ctx, queue, err)
	}
	risk := "whether " + queue + " has a delivery limit, past which RabbitMQ deletes messages that are read and put back"
	if apiErr == nil {
		return o.requireManagementURL(risk)
	}
	return fmt.Errorf("ladder: only the management API shows %s: %w. %s", risk, apiErr, broker.AllowUnseenPoliciesHint)
}

// mayReadUnseen reports whether a queue can be read although its policies are unknown. We declare
// our queues without a delivery limit, and put only new copies into them. Any other queue can have
// dead letters that are past its limit.
func (o *Operator) mayReadUnseen(conn *session.Session, queue string, isOutage bool) bool {
	isOwn := o.client.OwnsQueue(queue)
	if isOwn && o.client.Ladder.Config().QueueType == ladder.Classic {
		return true
	}
	isOwnFailedQueue := isFailedQueue(queue) && !o.showsDeliveryLimit
	// If each read counts, reads would use up the limit of a policy in the end.
	readsAddUp := !version.NackSkipsDeliveryLimit(conn.Version()) && !isOutage
	return (isOwn || isOwnFailedQueue) && !readsAddUp
}

func excludeFrom(p snapshot.PolicyValue) string {
	return "change " + p.Source + " so that it does not apply to the queue"
}

// delayQueuePattern matches the queues with delayed messages, of any ladder in any format.
var delayQueuePattern = regexp.MustCompile(`(` + broker.SizePattern + `(level-\d\d|level-entry[.-].+|hold-\d|stopped)|^nsb\.(v2\.)?delay-level-\d\d|(^|_)celery_delayed_\d\d?)$`)

// refuseDelayQueue keeps a level from being read like a failed queue, which would reorder it.
func refuseDelayQueue(name string) error {
	if !delayQueuePattern.MatchString(name) {
		return nil
	}
	return fmt.Errorf("%w: queue %q is part of a ladder, and has no failed messages: name a consumer's queue, "+
		"or see `ladder delayed scan` and `ladder stopped list`", ladder.ErrInvalidConfig, name)
}
