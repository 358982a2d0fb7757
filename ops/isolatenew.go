package ops

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/commandline"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/ops/internal/site"
)

// isolateNewcomers isolates the queues that another program has declared and that are not bound
// yet, if the ladder isolates all queues. Call it before binding them: no message is then on its
// way. It only logs a failure, and leaves time for the binding.
func (o *Operator) isolateNewcomers(ctx context.Context, s *session.Session, queues ...string) {
	if o.site.Management == nil || !site.HasEntries(o.site.Ladder) || len(queues) == 0 {
		return
	}
	// A user who may not look for the mark could not isolate a queue either.
	if all, _ := entry.AllIsolated(o.site.Ladder.String()).Exists(ctx, s, false); !all {
		return
	}
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
	}
	newcomers, err := o.newcomers(ctx, queues)
	if len(newcomers) > 0 {
		queues = newcomers
		_, err = o.Isolate(ctx, IsolateConfig{Queues: queues})
	}
	if err != nil {
		o.site.Logger.WarnContext(ctx, "ladder: isolating failed; queues that are not isolated delay others while they are full or down",
			"queues", site.Some(queues), "error", err, suggest.Key, suggest.Program{Flags: commandline.Flags(o.site.Ladder)}.Command("isolate", queues...))
	}
}

// newcomers returns the queues that exist, can be isolated and have no binding to the ladder.
func (o *Operator) newcomers(ctx context.Context, queues []string) (unbound []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, o.site.Session.DialTimeout/4)
	defer cancel()
	bindings, err := o.site.Management.BindingsFrom(ctx, o.site.VHost, o.site.Ladder.DeliveryExchange())
	if err != nil {
		return nil, err
	}
	bound := map[string]bool{} // an isolated queue is still bound to its RetryDestination
	for _, b := range bindings {
		bound[b.Destination] = bound[b.Destination] || b.DestinationType == string(ladder.ToQueue)
	}
	for _, name := range queues {
		if bound[name] || strings.HasPrefix(name, o.site.Ladder.String()+".") {
			continue
		}
		switch q, err := o.site.Management.Queue(ctx, o.site.VHost, name); {
		case errors.Is(err, management.ErrNotFound):
		case err != nil:
			return nil, err
		case !isTemporaryQueue(q):
			unbound = append(unbound, name)
		}
	}
	return unbound, nil
}
