package ladder

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/rabbitladder/ladder/internal/confirm"
	"github.com/rabbitladder/ladder/internal/session"
)

// The limits on the messages of a batch that are in flight. Each such message has a goroutine.
const (
	// maxBatchInFlight fills the windows of ten levels.
	maxBatchInFlight = 2000
	// maxMixedBatchInFlight applies to messages that wait for different queues. It is higher, because
	// a dead or full queue holds up the other messages once its own have reached the limit.
	maxMixedBatchInFlight = 10_000
)

// batchLimit returns how many of the messages may be in flight at a time.
func (p *Publisher) batchLimit(messages []Message, calledAt time.Time) int {
	due := 0
	for i := range messages {
		m := &messages[i]
		if p.config.Exchange == "" && m.Destination != messages[0].Destination {
			return maxMixedBatchInFlight
		}
		if m.Delay <= 0 && !m.At.After(calledAt) {
			due++
		}
	}
	if due == len(messages) {
		return maxBatchInFlight
	}
	// Due messages wait for their destination's queue, and delayed ones only for a level. The due
	// messages get extra room, so that a full queue leaves room for the delayed ones.
	return min(maxBatchInFlight+due, maxMixedBatchInFlight)
}

// sendAll sends n messages in order without waiting for each confirm, and returns an error or nil
// for each. To bound memory, it has at most limit in flight, and builds each just before sending it.
func (p *Publisher) sendAll(ctx context.Context, n, limit int, build func(i int) *outgoing) []error {
	done, closed := p.beginCall()
	defer done()
	current := confirm.NewBatch(ctx, p.config.Timeout)
	defer func() { current.Stop() }()
	errs := make([]error, n)
	room := make(chan struct{}, limit)
	var sending sync.WaitGroup
	begun := make(chan struct{}, 1)
	var lastTried *outgoing
	for i := range n {
		room <- struct{}{}
		out := build(i)
		out.Enqueued = begun
		out.validationErr = cmp.Or(out.validationErr, closed)
		switch {
		case current.Err() == nil:
			lastTried = out
		case ctx.Err() == nil && p.deservesNewTimeout(out, lastTried):
			current = confirm.NewBatch(ctx, p.config.Timeout)
			lastTried = out
		case i >= limit && out.validationErr == nil: // the sender can't know that it has waited for room
			out.validationErr = p.explainUnsent(current.Err())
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

// deservesNewTimeout reports whether a batch should try next, after it has timed out with stuck in
// flight. A message with the same destination and due time would most likely wait for the same queue.
func (p *Publisher) deservesNewTimeout(next, stuck *outgoing) bool {
	if stuck != nil && next.Destination == stuck.Destination && next.notBefore.Equal(stuck.notBefore) {
		return false
	}
	return p.sender.HealthErr(p.builder.setup) == nil
}

// explainUnsent returns the error of a message whose batch has ended before the message's turn.
func (p *Publisher) explainUnsent(ctxErr error) error {
	reason := p.sender.HealthErr(p.builder.setup)
	switch {
	case reason == nil:
		reason = confirm.ErrBacklog
	case !errors.Is(reason, ErrBlocked):
		reason = session.NotConnected(reason)
	}
	return fmt.Errorf("%w: %w", reason, ctxErr)
}
