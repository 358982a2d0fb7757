package ladder

import (
	"cmp"
	"context"
	"sync"

	"github.com/rabbitladder/ladder/internal/confirm"
)

// sendAll sends n messages in order without waiting for each confirm, and returns an error or nil
// for each. To bound memory, it builds each message only just before sending it.
func (p *Publisher) sendAll(ctx context.Context, n int, build func(i int) *outgoing) []error {
	done, closed := p.beginCall()
	defer done()
	current := confirm.NewBatch(ctx, p.config.Timeout)
	defer func() { current.Stop() }()
	errs := make([]error, n)
	room := make(chan struct{}, maxBatchInFlight)
	var sending sync.WaitGroup
	begun := make(chan struct{}, 1)
	for i := range n {
		room <- struct{}{}
		out := build(i)
		out.Enqueued, out.validationErr = begun, cmp.Or(out.validationErr, closed)
		if current.Err() != nil && ctx.Err() == nil && p.sender.HealthErr(p.builder.setup) == nil {
			// Earlier messages timed out, but the connection works. Give the rest a new timeout.
			current = confirm.NewBatch(ctx, p.config.Timeout)
		}
		b := current
		sending.Go(func() { //nolint:contextcheck // b is derived from ctx
			errs[i] = p.sendAndReport(b, out)
			b.ExtendDeadline()
			out.SignalEnqueued() // unblocks the loop if the message was never written
			<-room
		})
		<-begun
	}
	sending.Wait()
	return errs
}

const maxBatchInFlight = 10_000
