package ops

import (
	"context"
	"errors"
	"fmt"
	"regexp"

	"github.com/rabbitladder/ladder"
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

// ErrDeliveryLimit means that a quorum queue has a delivery limit below 100,000. Before RabbitMQ
// 4.3, each look at a message counts towards that limit. Past the limit, a failed, parked or
// stopped message is deleted, and a waiting message leaves its level early. Only the management API
// shows the limit; see Config.AllowUnseenPolicies.
//
// Lists, dry runs, and replays or drops with a choose function refuse such a queue. Operations that
// take all messages run, and add this error to Result.Errors if they have to put any back.
var ErrDeliveryLimit = errors.New("ladder: the queue loses messages that are read and put back too often")

// A deliveryLimit is a limit that requeued messages count towards.
type deliveryLimit struct {
	queue, remedy string
	value         int64
}

func (l *deliveryLimit) err() error {
	return fmt.Errorf("%w: %s has a delivery limit of %d: %s", ErrDeliveryLimit, l.queue, l.value, l.remedy)
}

// warn puts the limit, which can be nil, first among the errors of a result.
func (l *deliveryLimit) warn(result *Result) {
	if l != nil {
		result.addFirstError(fmt.Errorf("%w before you try again", l.err()))
	}
}

// checkReadable returns an error if a queue must not be read at all. Otherwise it returns the
// queue's delivery limit, if any, and how many messages the queue hides until their delivery time.
func (o *Operator) checkReadable(ctx context.Context, conn *session.Session, queue string) (limit *deliveryLimit, delayed int, err error) {
	if o.client.Management == nil {
		return nil, 0, o.checkReadableWithoutAPI(conn, queue)
	}
	s := &snapshot.Snapshot{Broker: snapshot.Broker{Version: conn.Version()}}
	q, err := o.client.Management.Queue(ctx, o.client.VHost, queue)
	notQuorum := err == nil && q.Type != string(ladder.Quorum)
	switch {
	case errors.Is(err, management.ErrNotFound) || notQuorum:
		return nil, 0, ctx.Err()
	case errors.Is(err, management.ErrRefused) && o.mayCountReads(conn, queue) && !o.config.AllowUnseenPolicies:
		// Unlike an outage, a wrong password does not end, so lists would use up a limit in the end.
		return nil, 0, fmt.Errorf("ladder: only the management API shows %s: %w. %s", riskOfReading(queue), err, broker.AllowUnseenPoliciesHint)
	case err != nil && !o.isCautious && broker.CanContinueWithoutAPI(ctx, err):
		o.client.Logger.WarnContext(ctx, "ladder: could not check whether a policy hides or deletes messages that are put back, reading the queue anyway", "queue", queue, "error", err)
		return nil, 0, nil
	case err != nil:
		return nil, 0, err
	}
	_ = snapshot.ReadPolicies(ctx, &o.client, s) // on failure, q's effective policy definition is used
	if version.Before(s.Broker.Version, 4, 3, 0) {
		return deliveryLimitOf(s, q), 0, ctx.Err()
	}
	if !s.DelaysRequeues(q) {
		return nil, int(optional.OrZero(q.Delayed)), ctx.Err()
	}
	advice := `override its argument with a policy that sets this key to "disabled"`
	for _, p := range s.PolicyValues(q, snapshot.DelayedRetryType) {
		advice = excludeFrom(p)
	}
	return nil, 0, fmt.Errorf("%w: %s has %s: %s, and try again", ErrDelayedRetry, queue, snapshot.DelayedRetryType, advice)
}

// checkReadableWithoutAPI returns an error if a read could count towards a delivery limit.
func (o *Operator) checkReadableWithoutAPI(conn *session.Session, queue string) error {
	if !o.mayCountReads(conn, queue) {
		return nil
	}
	return o.requireManagementURL(riskOfReading(queue))
}

// mayCountReads reports whether a read would count towards a queue's delivery limit, if it has one.
func (o *Operator) mayCountReads(conn *session.Session, queue string) bool {
	isClassic := o.client.OwnsQueue(queue) && o.client.Ladder.Config().QueueType == ladder.Classic
	return !isClassic && !version.NackSkipsDeliveryLimit(conn.Version())
}

func riskOfReading(queue string) string {
	return "whether " + queue + " has a delivery limit, past which RabbitMQ before 4.3 deletes messages that are read and put back"
}

func excludeFrom(p snapshot.PolicyValue) string {
	return "change " + p.Source + " so that it does not apply to the queue"
}

func deliveryLimitOf(s *snapshot.Snapshot, q management.Queue) *deliveryLimit {
	const (
		key           = "delivery-limit"
		defaultSince4 = 20
		harmless      = 100_000
	)
	setting := s.Setting(q, key)
	if setting == nil && s.Policies.Known() && version.AtLeast(s.Broker.Version, 4, 0, 0) {
		return &deliveryLimit{
			queue:  q.Name,
			remedy: "give the queue a policy with a delivery-limit of 2147483647",
			value:  defaultSince4,
		}
	}
	if !snapshot.IsEffectiveDeliveryLimit(setting) {
		return nil
	}
	limit := &deliveryLimit{queue: q.Name, remedy: "replace the queue by one with an x-delivery-limit of 2147483647"}
	limit.value, _ = snapshot.Integer(setting)
	if limit.value >= harmless {
		return nil
	}
	for _, p := range s.PolicyValues(q, key) {
		if snapshot.IsEffectiveDeliveryLimit(p.Value) {
			limit.remedy = excludeFrom(p)
		}
	}
	return limit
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
