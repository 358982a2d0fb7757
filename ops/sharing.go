package ops

import (
	"context"

	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/reader"
)

// readQueue calls f with a reader of a parking or failed queue, on its own connection. It sets
// shared if the reader may have missed messages.
func (o *Operator) readQueue(ctx context.Context, queue string, shared *bool, f func(*reader.Reader) error) error {
	return o.site.Connected(ctx, func(s *session.Session) error {
		settled := false
		// Make sure that the broker receives all acknowledgements, even if f was interrupted or
		// panics.
		defer func() {
			if !settled {
				session.Linger(context.WithoutCancel(ctx), s.Channel)
			}
		}()
		return o.readQueueOn(ctx, s, queue, func(r *reader.Reader) error {
			r.Idle, r.Done = reader.Idle, o.done
			if r.Most == 0 {
				r.Patience = reader.OthersTime
			}
			if err := r.AwaitOthers(ctx); err != nil {
				return err
			}
			if err := r.Acknowledging(ctx, f); err != nil {
				return err
			}
			*shared = r.Shared && (r.Done == nil || !r.Done())
			back, err := r.GiveBackAndWait(ctx)
			settled = back && r.Looking
			return err
		})
	})
}
