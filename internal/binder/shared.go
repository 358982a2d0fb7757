package binder

import (
	"context"
	"errors"
	"time"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/suggest"
	"github.com/rabbitladder/ladder/internal/table"
)

// maxShortExpiry is the longest x-expires of a short-lived queue.
const maxShortExpiry = time.Hour

// IsShortLived reports whether a queue should get its messages through the shared entry queue. That
// hop can lose messages, so it is only for classic queues that soon go away by themselves, and that
// accept every message. Quorum queues that expire are bound directly, because at-most-once
// dead-lettering loses more on the way to a quorum queue, and they rarely strand a message.
func IsShortLived(info declare.QueueInfo) bool {
	expires, ok := table.Integer(info.Arguments["x-expires"])
	expiresSoon := info.Classic && ok && expires <= maxShortExpiry.Milliseconds()
	goesAway := info.Ephemeral || expiresSoon
	return goesAway && !RejectsWhenFull(info.Arguments)
}

// SetShortLived says whether the queue [IsShortLived]. Call it before Bind.
func (b *Binder) SetShortLived(shortLived bool) { b.shortLived.Store(shortLived) }

// BindUnisolated binds destinations to the consumer's queue: through the shared entry queue if the
// consumer's queue is short-lived, and otherwise directly. If the broker refuses the first way,
// BindUnisolated uses the second.
func (b *Binder) BindUnisolated(ctx context.Context, on *session.Session, destinations []string) error {
	if !b.shortLived.Load() || b.sharedRefused.Load() {
		return b.bindEach(ctx, on, b.queue, destinations)
	}
	requests, others := b.entries.Shared(destinations)
	refusal := declare.WrapError("bind queue "+b.queue, on.Pipeline(ctx, requests...))
	if len(requests) > 0 && (refusal == nil || errors.Is(refusal, session.ErrMissing)) {
		b.usesShared.Store(true)
	}
	switch {
	case refusal == nil && len(others) > 0:
		return b.bindEach(ctx, on, b.queue, others)
	case !session.Refused(refusal):
		return refusal
	case len(destinations) > 1: // a topic permission can refuse a single destination
		var errs []error
		for _, destination := range destinations {
			errs = append(errs, b.BindUnisolated(ctx, on, []string{destination}))
		}
		return errors.Join(errs...)
	}
	err := b.bindEach(ctx, on, b.queue, destinations)
	if err == nil && !errors.Is(refusal, session.ErrMissing) { // the next renewal declares a missing object
		b.sharedRefused.Store(true)
		b.warnBoundDirectly(refusal)
	}
	return err
}

// warnBoundDirectly logs the risk of a direct binding once, if the queue is short-lived.
func (b *Binder) warnBoundDirectly(reason error) {
	if b.shortLived.Load() {
		b.warnDirectOnce.Do(func() {
			b.logger.Warn("ladder: short-lived queue is bound directly, so its deletion can stop the ladder for all destinations",
				b.hints.Attributes(reason, "queue", b.queue, "reason", suggest.WithRemedy(reason))...)
		})
	}
}

var errNoEntries = errors.New("the ladder has no entry queues: unbind the queue before it is deleted")
