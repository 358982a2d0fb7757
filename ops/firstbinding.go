package ops

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/binder"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// isolateUnboundQueues calls Isolate for the queues that are not bound yet, if they can refuse
// messages or if the ladder isolates all queues. Call it before binding, while no message is in
// flight. It only logs failures, and halves ctx's remaining time to leave some for the binding.
func (o *Operator) isolateUnboundQueues(ctx context.Context, s *session.Session, queues ...string) {
	queues = slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(queues))), o.client.OwnsQueue)
	if !broker.HasEntries(o.client.Ladder) || len(queues) == 0 {
		return
	}
	if o.client.Management == nil {
		// AMQP cannot show whether a program binds the queue directly. Isolating such a queue would
		// duplicate messages, so only warn.
		o.warnNotIsolated(ctx, o.findRejectingQueuesByAMQP(ctx, s, queues), errors.New("the management URL is missing"))
		return
	}
	// Ignore the error: a user who may not check this marker exchange may not isolate either.
	all, _ := entry.AllIsolated(o.client.Ladder.String()).Exists(ctx, s, false)
	if end, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(end)/2)
		defer cancel()
	}
	rejecting, ordinary, err := o.findUnboundQueues(ctx, queues)
	if err != nil {
		o.warnNotIsolated(ctx, queues, err)
		return
	}
	// Force skips the check for consumers that bind their queue directly. Such a consumer would
	// normally have bound it by now. The remaining risk of duplicates is acceptable only for a
	// rejecting queue, which can block messages for all other queues.
	if len(rejecting) > 0 {
		_, err = o.Isolate(ctx, IsolateConfig{Queues: rejecting, Force: true})
		o.warnNotIsolated(ctx, rejecting, err)
	}
	if all && len(ordinary) > 0 {
		_, err = o.Isolate(ctx, IsolateConfig{Queues: ordinary})
		o.warnNotIsolated(ctx, ordinary, err)
	}
}

func (o *Operator) warnNotIsolated(ctx context.Context, queues []string, err error) {
	if err != nil && len(queues) > 0 {
		program := suggest.Program{Flags: commandline.Flags(o.client.Ladder)}
		if o.client.Management == nil {
			program.Flags += "--management-url <URL> "
		}
		o.client.Logger.WarnContext(ctx, "ladder: isolating failed; queues that are not isolated delay others while they are full or down",
			"queues", broker.Some(queues), "error", err, suggest.Key, program.Command("isolate", queues...))
	}
}

// findUnboundQueues returns the queues that exist, can be isolated and are not bound to the ladder.
// The rejecting ones refuse messages when they are full.
func (o *Operator) findUnboundQueues(ctx context.Context, queues []string) (rejecting, ordinary []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, o.client.Session.DialTimeout/4)
	defer cancel()
	bindings, err := o.client.Management.BindingsFrom(ctx, o.client.VHost, o.client.Ladder.DeliveryExchange())
	if errors.Is(err, management.ErrNotFound) {
		return nil, nil, nil // the caller's bind will report the missing exchange
	} else if err != nil {
		return nil, nil, err
	}
	bound := map[string]bool{} // includes isolated queues, which keep a direct binding for retries
	for _, b := range bindings {
		bound[b.Destination] = bound[b.Destination] || b.DestinationType == string(ladder.ToQueue)
	}
	unbound := slices.DeleteFunc(slices.Clone(queues), func(name string) bool { return bound[name] })
	if len(unbound) == 0 {
		return nil, nil, nil
	}
	s, err := snapshot.ReadSettings(ctx, &o.client, unbound)
	if err != nil {
		return nil, nil, err
	}
	for _, name := range unbound {
		switch q, exists := s.Queue[name]; {
		case !exists:
		case s.CanBeFull(q):
			rejecting = append(rejecting, name)
		case !s.IsTemporary(q):
			ordinary = append(ordinary, name)
		}
	}
	return rejecting, ordinary, nil
}

// findRejectingQueuesByAMQP returns the queues that are not isolated, and whose arguments make them
// refuse messages when full. AMQP shows neither policies nor bindings.
func (o *Operator) findRejectingQueuesByAMQP(ctx context.Context, s *session.Session, queues []string) []string {
	return slices.DeleteFunc(queues, func(queue string) bool {
		facts, _ := declare.Learn(ctx, s, queue, declare.ConsumerArguments(string(ladder.Quorum), nil))
		return !binder.Rejects(facts.Arguments) || o.hasIsolationMarker(ctx, s, queue)
	})
}

// hasIsolationMarker reports whether the exchange that marks a queue as isolated exists. It returns
// false if the user may not check.
func (o *Operator) hasIsolationMarker(ctx context.Context, s *session.Session, queue string) bool {
	if !broker.HasEntries(o.client.Ladder) {
		return false
	}
	marked, _ := entry.Of(o.client.Ladder.String(), queue).Isolated().Exists(ctx, s, false)
	return marked
}
