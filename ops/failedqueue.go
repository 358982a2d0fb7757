package ops

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

func isFailedQueue(name string) bool { return strings.HasSuffix(name, ladder.FailedQueue("")) }

// withFailedQueue resolves the name of a consumer's queue or a failed queue to the failed queue,
// and calls f with it. f must read with the operator that it is passed. If a consumer's queue has
// no failed queue, f is not called.
//
// withFailedQueue fails if the user may not read the failed queue, because it then cannot find out
// whether the queue exists.
func (o *Operator) withFailedQueue(ctx context.Context, queue string, f func(o *Operator, queue string) error) error {
	if queue == "" {
		return fmt.Errorf("%w: the name of the queue is empty", ladder.ErrInvalidConfig)
	}
	if err := checkQueueName(queue); err != nil {
		return err
	}
	names := []string{ladder.FailedQueue(queue), queue}
	if isFailedQueue(queue) {
		slices.Reverse(names) // try the name itself first, though "payment.failed" may be a consumer's queue
	}
	var inUse bool
	var missing error
	for _, name := range names {
		traits, err := o.classifyQueue(ctx, name)
		if err != nil {
			return err
		}
		if traits.isConsumerQueue {
			inUse = inUse || name == queue
			continue
		}
		reading := *o
		reading.useBasicGet = !traits.safeToSubscribe
		missing = f(&reading, name)
		if name == queue || !errors.Is(missing, ladder.ErrTopologyMissing) {
			return missing
		}
	}
	if inUse {
		return nil
	}
	return missing
}

// queueTraits say whether and how a queue can be read for failed messages.
type queueTraits struct {
	isConsumerQueue bool // the queue is temporary or receives retries, and must not be read
	safeToSubscribe bool // the queue is known not to be auto-delete
}

// classifyQueue finds a queue's traits through the management API, or else through AMQP.
func (o *Operator) classifyQueue(ctx context.Context, queue string) (traits queueTraits, err error) {
	if o.client.OwnsQueue(queue) {
		return queueTraits{safeToSubscribe: true}, nil
	}
	if o.client.Management != nil {
		traits, err = o.classifyQueueByAPI(ctx, queue)
	}
	if o.client.Management == nil || err != nil && broker.CanContinueWithoutAPI(ctx, err) {
		err = o.client.Connected(ctx, func(s *session.Session) error {
			facts, _ := declare.Learn(ctx, s, queue, map[string]any{})
			traits.safeToSubscribe = facts.Arguments != nil && !facts.Temporary
			traits.isConsumerQueue = facts.Temporary || declare.LookFor(ctx, s, o.client.Ladder.EntryQueue(queue)) == nil
			return ctx.Err()
		})
	}
	if slices.Contains(o.client.FailedQueues, queue) {
		traits.isConsumerQueue = false
	}
	if err != nil || !traits.isConsumerQueue || !isFailedQueue(queue) {
		return traits, err
	}
	// If a queue "mailer" exists, "mailer.failed" is a failed queue, however it is declared or
	// bound.
	err = o.client.Connected(ctx, func(s *session.Session) error {
		consumed := strings.TrimSuffix(queue, ladder.FailedQueue(""))
		traits.isConsumerQueue = consumed == "" || declare.LookFor(ctx, s, consumed) != nil
		return ctx.Err()
	})
	return traits, err
}

func (o *Operator) classifyQueueByAPI(ctx context.Context, queue string) (traits queueTraits, err error) {
	q, err := o.client.Management.Queue(ctx, o.client.VHost, queue)
	if errors.Is(err, management.ErrNotFound) {
		return traits, nil // reading the queue will report that it is missing
	}
	if err != nil {
		return traits, err
	}
	s := snapshot.New()
	if isFailedQueue(queue) {
		q.Effective = nil // a policy with expires for "^mailer" must not make mailer.failed look temporary
	} else {
		// If the policies cannot be read, the queue's effective policy definition is used.
		_ = s.Take(ctx, &o.client, snapshot.ReadOverview, snapshot.ReadPolicies)
	}
	if traits = (queueTraits{isConsumerQueue: s.IsTemporary(q), safeToSubscribe: !q.AutoDelete}); traits.isConsumerQueue {
		return traits, nil
	}
	bindings, err := o.client.Management.BindingsTo(ctx, o.client.VHost, queue)
	traits.isConsumerQueue = slices.ContainsFunc(bindings, func(b management.Binding) bool {
		_, fromEntry := entry.Parse(b.Source)
		return fromEntry || b.Source != "" && entry.BindsRetries(b.Key)
	})
	return traits, err
}
