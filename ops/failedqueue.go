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

// This file finds the failed queue for a name, and keeps operations out of consumers' queues.

func isFailedQueue(name string) bool { return strings.HasSuffix(name, ladder.FailedQueue("")) }

// inFailedQueue calls f with the failed queue of a queue, or with the queue itself if that can be a
// failed queue. f must read with the operator that it gets. If a consumer's queue has no failed
// queue, f is not called.
//
// inFailedQueue fails if the user may not read the failed queue, because then it cannot tell
// whether that exists.
func (o *Operator) inFailedQueue(ctx context.Context, queue string, f func(o *Operator, queue string) error) error {
	if queue == "" {
		return fmt.Errorf("%w: the name of the queue is empty", ladder.ErrInvalidConfig)
	}
	if err := checkQueueName(queue); err != nil {
		return err
	}
	names := []string{ladder.FailedQueue(queue), queue}
	if isFailedQueue(queue) {
		slices.Reverse(names) // a consumer's queue can have such a name, as in "payment.failed"
	}
	var inUse bool
	var missing error
	for _, name := range names {
		use, err := o.useOf(ctx, name)
		if err != nil {
			return err
		}
		if use.live {
			inUse = inUse || name == queue
			continue
		}
		reading := *o
		reading.poll = !use.lasting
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

// A queueUse says whether and how a queue can be read for failed messages.
type queueUse struct {
	live    bool // it is temporary or gets retries, so its messages wait for a consumer
	lasting bool // it is known to outlast its last consumer
}

// useOf looks at a queue through the management API, or else through AMQP.
func (o *Operator) useOf(ctx context.Context, queue string) (use queueUse, err error) {
	if o.site.OwnsQueue(queue) {
		return queueUse{lasting: true}, nil
	}
	if o.site.Management != nil {
		use, err = o.askForUse(ctx, queue)
	}
	if o.site.Management == nil || err != nil && broker.CanContinueWithoutAPI(ctx, err) {
		err = o.site.Connected(ctx, func(s *session.Session) error {
			facts, _ := declare.Learn(ctx, s, queue, map[string]any{})
			use.lasting = facts.Arguments != nil && !facts.Temporary
			use.live = facts.Temporary || declare.LookFor(ctx, s, o.site.Ladder.EntryQueue(queue)) == nil
			return ctx.Err()
		})
	}
	if slices.Contains(o.site.FailedQueues, queue) {
		use.live = false
	}
	if err != nil || !use.live || !isFailedQueue(queue) {
		return use, err
	}
	// Beside the queue "mailer", "mailer.failed" is a failed queue, however it is declared or bound.
	err = o.site.Connected(ctx, func(s *session.Session) error {
		consumed := strings.TrimSuffix(queue, ladder.FailedQueue(""))
		use.live = consumed == "" || declare.LookFor(ctx, s, consumed) != nil
		return ctx.Err()
	})
	return use, err
}

// askForUse is the part of useOf that needs the management API.
func (o *Operator) askForUse(ctx context.Context, queue string) (use queueUse, err error) {
	q, err := o.site.Management.Queue(ctx, o.site.VHost, queue)
	if errors.Is(err, management.ErrNotFound) {
		return use, nil // reading reports that
	}
	if err != nil {
		return use, err
	}
	s := snapshot.New()
	if isFailedQueue(queue) {
		q.Effective = nil // a policy for "^mailer" must not hide the messages of mailer.failed
	} else {
		_ = s.Take(ctx, &o.site, snapshot.ReadOverview, snapshot.ReadPolicies) // or the effective definition decides
	}
	if use = (queueUse{live: s.IsTemporary(q), lasting: !q.AutoDelete}); use.live {
		return use, nil
	}
	bindings, err := o.site.Management.BindingsTo(ctx, o.site.VHost, queue)
	use.live = slices.ContainsFunc(bindings, func(b management.Binding) bool {
		_, fromEntry := entry.Parse(b.Source)
		return fromEntry || b.Source != "" && entry.BindsRetries(b.Key)
	})
	return use, err
}
