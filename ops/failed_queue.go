package ops

import (
	"cmp"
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

// This file finds the failed queue that a name stands for, and decides how to read it.

func isFailedQueue(name string) bool { return strings.HasSuffix(name, ladder.FailedQueue("")) }

// withFailedQueue takes the name of a consumer's queue or of its failed queue, and calls f with the
// failed queue. f must use the operator that it receives, which is set up to read that queue
// safely. If a consumer's queue has no failed queue, withFailedQueue returns nil.
//
// The user needs read permission for the failed queue even to find out whether that queue exists.
func (o *Operator) withFailedQueue(ctx context.Context, queue string, f func(o *Operator, queue string) error) error {
	if queue == "" {
		return fmt.Errorf("%w: the name of the queue is empty", ladder.ErrInvalidConfig)
	}
	if err := cmp.Or(checkQueueName(queue), refuseDelayQueue(queue)); err != nil {
		return err
	}
	names := []string{ladder.FailedQueue(queue), queue}
	if isFailedQueue(queue) {
		// Try "x.failed" first. If that is a consumer's queue, try "x.failed.failed".
		slices.Reverse(names)
	}
	if o.isSearch {
		names = []string{queue}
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
		reading.takesUnmarked = traits.takesUnmarked
		reading.showsDeliveryLimit = traits.showsDeliveryLimit
		missing = f(&reading, name)
		if name == queue || !errors.Is(missing, ladder.ErrTopologyMissing) {
			return missing
		}
	}
	if inUse && o.isSearch {
		return fmt.Errorf("ladder: %s is temporary or receives retries, so it seems to be a consumer's queue, and was not read", queue)
	}
	if inUse {
		return nil
	}
	return missing
}

// queueTraits say whether and how a queue can be read for failed messages.
type queueTraits struct {
	isConsumerQueue    bool // the queue is temporary or receives retries, and must not be read
	safeToSubscribe    bool // known not to be auto-delete, so unsubscribing cannot delete it
	takesUnmarked      bool // named in Config.FailedQueues, and neither temporary nor receiving retries
	showsDeliveryLimit bool // by its arguments, which are read only without the management API
}

func (o *Operator) classifyQueue(ctx context.Context, queue string) (traits queueTraits, err error) {
	if o.client.OwnsQueue(queue) {
		return queueTraits{safeToSubscribe: true}, nil
	}
	if o.client.Management != nil {
		traits, err = o.classifyQueueByAPI(ctx, queue)
	}
	canFallBack := err != nil && broker.CanContinueWithoutAPI(ctx, err)
	if o.client.Management == nil || canFallBack {
		err = o.client.WithSession(ctx, func(s *session.Session) error {
			facts, _ := declare.DiscoverQueue(ctx, s, queue, map[string]any{})
			traits.safeToSubscribe = facts.Arguments != nil && !facts.Temporary
			traits.showsDeliveryLimit = showsDeliveryLimit(facts, s.Version())
			traits.isConsumerQueue = facts.Temporary || declare.CheckQueueExists(ctx, s, o.client.Ladder.EntryQueue(queue)) == nil
			return ctx.Err()
		})
	}
	if slices.Contains(o.client.FailedQueues, queue) {
		traits.takesUnmarked = !traits.isConsumerQueue
		traits.isConsumerQueue = false
	}
	if err != nil || !traits.isConsumerQueue || !isFailedQueue(queue) {
		return traits, err
	}
	// The name ends in ".failed", but the queue is temporary or receives retries. Treat
	// "mailer.failed" as a failed queue anyway if "mailer" exists.
	err = o.client.WithSession(ctx, func(s *session.Session) error {
		consumed := strings.TrimSuffix(queue, ladder.FailedQueue(""))
		traits.isConsumerQueue = consumed == "" || declare.CheckQueueExists(ctx, s, consumed) != nil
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
		_ = s.RunSteps(ctx, &o.client, snapshot.ReadOverview, snapshot.ReadPolicies)
	}
	traits = queueTraits{isConsumerQueue: s.IsTemporary(q), safeToSubscribe: !q.AutoDelete}
	if traits.isConsumerQueue {
		return traits, nil
	}
	bindings, err := o.client.Management.BindingsTo(ctx, o.client.VHost, queue)
	traits.isConsumerQueue = slices.ContainsFunc(bindings, func(b management.Binding) bool {
		if _, fromEntry := entry.Parse(b.Source); fromEntry {
			return true
		}
		return b.Source != "" && entry.BindsRetries(b.Key)
	})
	return traits, err
}
