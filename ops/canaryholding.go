package ops

import (
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops/internal/site"
)

const (
	// echoPatience is how long a canary waits for its publisher to test the broker.
	echoPatience = 10 * time.Second
	// holdingDelay is about how long a canary's messages wait in holding queues.
	holdingDelay = 2 * time.Second
)

// withHoldingPublisher calls f with a publisher that uses holding queues, or returns why it cannot.
func (o *Operator) withHoldingPublisher(ctx context.Context, f func(*ladder.Publisher) error) (whyNot string, err error) {
	p, err := ladder.NewPublisher(o.site.Ladder, ladder.PublisherConfig{Connection: o.config.Connection, Passive: true})
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, p.Close(context.WithoutCancel(ctx))) }()
	waiting, cancel := context.WithTimeout(ctx, echoPatience)
	defer cancel()
	switch reason := site.Internals.AwaitHolding(waiting, p); {
	case reason == nil:
		return "", f(p)
	case errors.Is(reason, ladder.ErrTopologyMissing):
		return "they are not declared, which `ladder declare` does", ctx.Err()
	default:
		return reason.Error(), ctx.Err()
	}
}

// holdingDestinations returns a destination with a prefix for each holding queue.
func holdingDestinations(l *ladder.Ladder, prefix string) []string {
	var all []string
	for i, queues := 0, l.HoldingQueues(); len(all) < len(queues); i++ {
		if destination := prefix + "-" + strconv.Itoa(i); l.HoldingQueue(destination) == queues[len(all)] {
			all = append(all, destination)
		}
	}
	return all
}

// holdingProbe returns the probe for a destination's holding queue. Its delay has whole units, so
// that it is on time even if it takes the levels.
func holdingProbe(l *ladder.Ladder, destination string, config CanaryConfig) Probe {
	unit := l.Config().Unit
	delay := max(unit, min(holdingDelay, config.MaxDelay).Truncate(unit))
	return Probe{Delay: delay, Level: -1, Hops: 1, Queue: l.HoldingQueue(destination)}
}
