package ops

import (
	"context"
	"errors"
	"fmt"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/reader"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// A Result counts the messages that an operation has read.
type Result struct {
	// Done is how many were moved, replayed or dropped.
	Done int `json:"done"`
	// Kept is how many messages were not chosen or could not be published, and so stayed.
	Kept int `json:"kept"`
	// Errors says why chosen messages stayed in their queue. It has up to 100 errors.
	Errors []error `json:"-"`
	// Unseen lists what could not be checked.
	Unseen []string `json:"unseen,omitempty"`
	// Shared is true if the operation may have missed messages because another client was reading
	// the queue. In that case, repeat the operation. Unless [Operator.First] is used, an operation
	// on a failed or parking queue waits up to five seconds for the other client to requeue its
	// messages. A classic queue does not show a client that took messages earlier with basic.get.
	Shared bool `json:"shared,omitempty"`
	// Holding is how many messages are still in holding queues after [Operator.Move].
	Holding int `json:"holding,omitempty"`
}

func (r *Result) addError(err error) {
	r.Kept++
	if len(r.Errors) < maxResultErrors {
		r.Errors = append(r.Errors, err)
	}
}

const maxResultErrors = 100

// readQueueInSession calls f with a reader of the queue, then requeues the messages that f kept.
func (o *Operator) readQueueInSession(ctx context.Context, s *session.Session, queue string, f func(*reader.Reader) error) error {
	if err := o.requireReadable(ctx, s, queue); err != nil {
		return err
	}
	r := &reader.Reader{Session: s, Queue: queue, Limit: o.maxMessages, IdleTimeout: reader.LevelIdleTimeout, Poll: o.useBasicGet}
	defer r.Abandon(ctx)
	err := f(r)
	if err == nil {
		err = r.Requeue(ctx)
	}
	if err == nil {
		return nil
	}
	if _, refused := broker.AsRefusal(err); refused {
		err = session.Explain(err)
	}
	if errors.Is(err, ladder.ErrTopologyMissing) && !o.client.Format.Parks && queue == o.client.Ladder.ParkingQueue() {
		return fmt.Errorf("ladder: %s has no parking queue; `ladder parking policy` can add one: %w", o.client.Ladder, err)
	}
	return broker.WrapError(ctx, "read "+queue, err)
}

// drop deletes the messages of a queue that the callback chooses. The callback also returns the
// destination for the log, or an error if the message must stay.
func (o *Operator) drop(
	ctx context.Context, queue, note string, decide func(amqp.Delivery) (destination string, chosen bool, err error),
) (Result, error) {
	var result Result
	if strings.TrimSpace(note) == "" {
		return result, fmt.Errorf("%w: note is empty: say why the messages are deleted", ladder.ErrInvalidConfig)
	}
	err := o.readQueue(ctx, queue, &result.Shared, func(r *reader.Reader) error {
		return r.Batches(ctx, func(batch []amqp.Delivery) error {
			for _, raw := range batch {
				destination, chosen, err := decide(raw)
				if err != nil {
					r.Keep(raw)
					result.addError(err)
					continue
				}
				if !chosen {
					r.Keep(raw)
					result.Kept++
					continue
				}
				if o.dryRun {
					r.Keep(raw)
					result.Done++
					continue
				}
				if err := raw.Ack(false); err != nil {
					return err
				}
				result.Done++
				o.recorder.recordMessage(o.newDropNote(queue, destination, &raw))
				o.client.Logger.WarnContext(ctx, "ladder: dropped a message", "note", note, "ladder", o.client.Ladder.String(),
					"queue", queue, "message_id", raw.MessageId, "destination", destination, "bytes", len(raw.Body), "by", o.intent.By)
			}
			return ctx.Err()
		})
	})
	return result, err
}

// ErrDelayedRetry means that a queue was not read, because it uses RabbitMQ 4.3's delayed retry,
// which hides each requeued message for a while. All operations that list, replay, drop or move
// messages check for that feature, but only if they can reach the management API.
var ErrDelayedRetry = errors.New("ladder: the queue hides messages that are read and put back")

func (o *Operator) requireReadable(ctx context.Context, conn *session.Session, queue string) error {
	s := &snapshot.Snapshot{Broker: snapshot.Broker{Version: conn.Version()}}
	if o.client.Management == nil || version.Before(s.Broker.Version, 4, 3, 0) {
		return nil
	}
	q, err := o.client.Management.Queue(ctx, o.client.VHost, queue)
	if err == nil && q.Type == string(ladder.Quorum) {
		_ = snapshot.ReadPolicies(ctx, &o.client, s) // on failure, q's effective policy definition is used
	}
	switch {
	case s.DelaysRequeues(q):
		advice := `override its argument with a policy that sets this key to "disabled"`
		for _, p := range s.PolicyValues(q, snapshot.DelayedRetryType) {
			advice = "change " + p.Source + " so that it does not apply to the queue"
		}
		return fmt.Errorf("%w: %s has %s: %s, and try again", ErrDelayedRetry, queue, snapshot.DelayedRetryType, advice)
	case err == nil || errors.Is(err, management.ErrNotFound):
		return ctx.Err()
	case broker.CanContinueWithoutAPI(ctx, err):
		o.client.Logger.WarnContext(ctx, "ladder: could not check whether a policy hides messages that are put back, reading the queue anyway", "queue", queue, "error", err)
		return nil
	}
	return err
}

// withoutManagementAPI returns a copy of o that uses only AMQP, and so skips requireReadable. The
// caller must have checked that reading the queue neither drops nor hides messages.
func (o *Operator) withoutManagementAPI() *Operator {
	other := *o
	other.client.Management = nil
	return &other
}

// A Scan says how much of a queue [Operator.ScanFailed] or [Operator.ScanParked] has seen.
type Scan struct {
	// Read is the number of messages that were read.
	Read int
	// Unread is the queue's length at the start of the scan, minus Read.
	Unread int
	// Shared is true if another client may have been reading. Read and Unread can then be too low.
	Shared bool
}

// scan calls f with the messages of a queue, and leaves them there.
func (o *Operator) scan(ctx context.Context, queue string, f func(amqp.Delivery) (more bool)) (result Scan, err error) {
	err = o.readQueue(ctx, queue, &result.Shared, func(r *reader.Reader) error {
		r.ReadOnly = true
		defer func() { result.Unread = max(r.Length-result.Read, 0) }()
		for more := true; more; {
			raw, ok, err := r.Next(ctx)
			if err != nil || !ok {
				return err
			}
			r.Keep(raw)
			result.Read++
			raw.Acknowledger = nil
			// Limit the bytes received while f runs. The prefetch count is based on the sizes seen
			// so far, but the next messages can be far larger.
			lift := r.Session.Throttle(reader.MaxBatchBytes / 2)
			more = f(raw)
			lift()
		}
		return nil
	})
	return result, err
}

// listMessages reads at most limit messages of a queue, and leaves them there.
func listMessages[T any](ctx context.Context, o *Operator, queue string, limit int, parse func(amqp.Delivery) T) ([]T, error) {
	var all []T
	size := 0
	seen, err := o.First(max(limit, 1)).Until(func() bool { return len(all) >= limit || size >= maxListBytes }).scan(ctx, queue, func(raw amqp.Delivery) bool {
		all, size = append(all, parse(raw)), size+len(raw.Body)
		return true
	})
	if err == nil && o.onCut != nil && seen.Unread > 0 {
		o.onCut(seen.Unread)
	}
	return all, err
}

// maxListBytes limits the total size of the bodies in a list, because the whole list is in memory.
const maxListBytes = 64 << 20

// readQueue opens a connection, and calls f with a reader of a parking or failed queue. *shared is
// set if f may have missed messages because another client was reading too.
func (o *Operator) readQueue(ctx context.Context, queue string, shared *bool, f func(*reader.Reader) error) error {
	return o.client.WithSession(ctx, func(s *session.Session) error {
		settled := false
		// Make sure that the broker receives all acknowledgements, even if f fails or panics.
		defer func() {
			if !settled {
				session.Linger(context.WithoutCancel(ctx), s.Channel)
			}
		}()
		return o.readQueueInSession(ctx, s, queue, func(r *reader.Reader) error {
			r.IdleTimeout, r.Done, r.OnlyDueMessages = reader.DefaultIdleTimeout, o.shouldStop, true
			if r.Limit == 0 {
				r.MaxWait = reader.ContentionTimeout
			}
			if err := r.AwaitOthers(ctx); err != nil {
				return err
			}
			if err := r.RunAndFlushAcks(ctx, f); err != nil {
				return err
			}
			*shared = r.Contended && (r.Done == nil || !r.Done())
			back, err := r.RequeueAndWait(ctx)
			settled = back && r.ReadOnly
			return err
		})
	})
}
