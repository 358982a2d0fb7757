package ops

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/internal/text/jsontime"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/change"
)

// This file counts the messages that a scan, a stop or a move cannot reach in holding queues.

// ErrHolding means that a scan, a stop or a move is incomplete, because messages wait in
// [ladder.Ladder.HoldingQueues], where no client can read them. It also occurs if those queues
// cannot be counted. See Result.Holding.
var ErrHolding = errors.New("ladder: messages in holding queues are out of reach")

// A Scope describes the messages that a scan or a stop looks for, so that it counts only the
// holding queues that can have a match. A Scope does not filter the messages of the levels. The
// zero value stands for all messages.
type Scope struct {
	// Destination and ToExchange, if not empty, are as in the [Delayed] of each match.
	Destination, ToExchange string
	// OnlyRetries says that each match is a retry or a deferred message. These are never held.
	OnlyRetries bool
	// DueSince, if not zero, is the earliest time at which a match can be due.
	DueSince time.Time
}

// holdingQueues returns the holding queues that can have a match, whether they exist or not.
func (s Scope) holdingQueues(l *ladder.Ladder, report *Report) []string {
	knowsExchanges := report != nil && report.Destinations != nil
	switch {
	case s.OnlyRetries || len(l.HoldingQueues()) == 0:
		return nil
	case s.ToExchange != "":
		return []string{l.HoldingQueue(entry.ExchangeAddress(s.ToExchange))}
	case s.Destination == "" || !knowsExchanges:
		return l.HoldingQueues()
	}
	queues := []string{l.HoldingQueue(s.Destination)}
	for _, exchange := range report.Exchanges { // the destination can be a routing key
		queues = append(queues, l.HoldingQueue(entry.ExchangeAddress(exchange)))
	}
	slices.Sort(queues)
	return slices.Compact(queues)
}

// A holdingCount says what waits in some holding queues.
type holdingCount struct {
	messages map[string]int // by queue; omits empty queues
	lastDue  time.Time      // zero if unknown
	unknown  error          // why the count is incomplete, or nil
}

// add includes the statistics of a queue, unless all its messages are due before dueSince. A queue
// that is added several times keeps its highest count.
func (c *holdingCount) add(q management.Queue, dueSince time.Time) {
	n, err := change.CountAll(q)
	if err != nil {
		c.unknown = errors.New("the broker has no statistics of " + q.Name)
	}
	if n == 0 {
		return
	}
	if q.LastDelayed != nil {
		lastDue := jsontime.OrZero(time.UnixMilli(*q.LastDelayed))
		if !lastDue.IsZero() && lastDue.Before(dueSince) {
			return
		}
		if lastDue.After(c.lastDue) {
			c.lastDue = lastDue
		}
	}
	if c.messages == nil {
		c.messages = map[string]int{}
	}
	c.messages[q.Name] = max(c.messages[q.Name], int(n))
}

// report puts the count into a result. It returns an ErrHolding, or nil if no message is held.
func (c *holdingCount) report(result *Result) error {
	result.Holding = 0
	for _, n := range c.messages {
		result.Holding += n
	}
	result.HoldingLastDue = c.lastDue
	result.HoldingUnknown = c.unknown != nil
	found := "found " + humanize.Count(result.Holding, "message")
	switch {
	case c.unknown != nil:
		// Don't wrap the cause, because the operation itself has reached the broker.
		return fmt.Errorf("%w, and could not be counted: %s", ErrHolding, c.unknown.Error())
	case result.Holding == 0:
		return nil
	case c.lastDue.IsZero():
		return fmt.Errorf("%w: %s there", ErrHolding, found)
	}
	roundedUp := c.lastDue.Add(time.Second - 1).Truncate(time.Second)
	return fmt.Errorf("%w: %s there, and the last is due at %s", ErrHolding, found, roundedUp.Format(time.RFC3339))
}

// countHolding waits until the statistics are newer than since, and counts the messages in the given
// holding queues. The count includes messages that fall due during the wait.
func (o *Operator) countHolding(ctx context.Context, queues []string, since, dueSince time.Time) (c holdingCount) {
	if len(queues) == 0 {
		return c
	}
	if o.client.Management == nil {
		c.unknown = errors.New("the management API is not configured")
		return c
	}
	pattern := broker.AnyPrefix(mapSlice(queues, regexp.QuoteMeta)...) + "$"
	for {
		wait := time.Until(since.Add(o.client.StatisticsWait))
		found, err := o.client.Management.Queues(ctx, o.client.VHost, pattern)
		c.unknown = err
		for _, q := range found {
			// Older statistics can show messages that had left before the instant.
			wasHeldSince := q.LastDelayed != nil && *q.LastDelayed >= since.UnixMilli()
			if wait <= 0 || wasHeldSince {
				c.add(q, dueSince)
			}
		}
		if noneExists := err == nil && len(found) == 0; noneExists || wait <= 0 {
			return c
		}
		if c.unknown = await.Sleep(ctx, min(wait, time.Second)); c.unknown != nil {
			return c
		}
	}
}

// showsHeldMessages reports whether a report, which can be nil, has messages in holding queues.
func showsHeldMessages(report *Report) bool {
	if report == nil {
		return false
	}
	n, _ := report.Held()
	return n > 0
}
