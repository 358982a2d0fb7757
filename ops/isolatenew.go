package ops

import (
	"context"
	"errors"
	"slices"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/commandline"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/suggest"
)

// connectedToBind is connected, for a function that binds queues. If the ladder isolates all
// queues, it then isolates those that another program has declared and that were not bound before.
// A failure of that is only logged, because the queues get their messages anyway.
func (o *Operator) connectedToBind(ctx context.Context, queues []string, bind func(*session.Session) error) error {
	var failure error
	if err := o.connected(ctx, func(s *session.Session) error {
		queues, failure = o.newcomers(ctx, s, queues)
		return bind(s)
	}); err != nil {
		return err
	}
	if failure == nil && len(queues) > 0 {
		// Their consumers have not bound them so far.
		_, failure = o.Isolate(ctx, IsolateConfig{Queues: queues, Force: true})
	}
	if failure != nil {
		o.logger.WarnContext(ctx, "ladder: queues are bound but not isolated, and delay others while they are full or down",
			"queues", some(queues), "error", failure, suggest.Key, suggest.Program{Flags: commandline.Flags(o.ladder)}.Command("isolate", queues...))
	}
	return nil
}

// newcomers returns the queues that exist, are not temporary and have no binding to the ladder, if
// it isolates all queues. With an error it returns all queues.
func (o *Operator) newcomers(ctx context.Context, s *session.Session, queues []string) (unbound []string, err error) {
	if o.management == nil || !hasEntries(o.ladder) || len(queues) == 0 {
		return nil, nil
	}
	if all, _ := entry.AllIsolated(o.ladder.String()).Exists(ctx, s, false); !all {
		return nil, nil
	}
	bindings, err := o.management.BindingsFrom(ctx, o.vhost, o.ladder.DeliveryExchange())
	if err != nil {
		return queues, err
	}
	bound := map[string]bool{} // an isolated queue is still bound to its RetryDestination
	for _, b := range bindings {
		bound[b.Destination] = bound[b.Destination] || b.DestinationType == string(ladder.ToQueue)
	}
	for _, name := range slices.DeleteFunc(slices.Clone(queues), func(name string) bool { return bound[name] }) {
		switch q, err := o.management.Queue(ctx, o.vhost, name); {
		case errors.Is(err, management.ErrNotFound):
		case err != nil:
			return queues, err
		case !isTemporaryQueue(q):
			unbound = append(unbound, name)
		}
	}
	return unbound, nil
}
