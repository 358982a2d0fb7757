package ops

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/internal/wire"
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
	// Errors says why chosen messages stayed in their queue, or why the operation must be repeated.
	// It has up to 100 errors.
	Errors []error `json:"-"`
	// Unseen lists what could not be checked, and other warnings.
	Unseen []string `json:"unseen,omitempty"`
	// Shared is true if the operation may have missed messages. If you repeat the operation,
	// remember that it then also takes the messages that have arrived meanwhile.
	//
	// The usual cause is another client that reads the queue. Unless [First] is used, an
	// operation on failed, parked or stopped messages waits about five seconds for that client to
	// requeue them. A classic queue does not show a client that took messages earlier with
	// basic.get. A TTL or a length limit can also remove messages during the operation, and a wrong
	// clock can make old messages look new.
	Shared bool `json:"shared,omitempty"`
	// Holding is how many messages a scan, a stop or a move could not reach in holding queues; see
	// [ErrHolding]. It includes messages for other destinations that share such a queue.
	Holding int `json:"holding,omitempty"`
	// HoldingLastDue is when the last of these messages is due, or zero if that is unknown.
	HoldingLastDue time.Time `json:"holding_last_due,omitzero"`
	// HoldingUnknown is true if a holding queue could not be counted, so that Holding can be too low.
	HoldingUnknown bool `json:"holding_unknown,omitempty"`
	// KeptForUserID is how many of the messages in Kept stayed because of [ErrUserID].
	KeptForUserID int `json:"kept_for_user_id,omitempty"`
	// KeptExpired is how many of the messages in Kept stayed because of [ErrExpired].
	KeptExpired int `json:"kept_expired,omitempty"`
	// DroppedUserIDs is how many messages were republished without their UserId; see [DropUserIDs].
	DroppedUserIDs int `json:"dropped_user_ids,omitempty"`
}

func (r *Result) add(other Result) {
	r.Done += other.Done
	r.Kept += other.Kept
	r.KeptForUserID += other.KeptForUserID
	r.KeptExpired += other.KeptExpired
	r.DroppedUserIDs += other.DroppedUserIDs
	r.Unseen = append(r.Unseen, other.Unseen...)
	r.Shared = r.Shared || other.Shared
	room := maxResultErrors - len(r.Errors)
	n := min(len(other.Errors), room)
	r.Errors = append(r.Errors, other.Errors[:n]...)
}

func (r *Result) addDone(m *wire.Republished) {
	r.Done++
	r.countLostUserID(m)
}

func (r *Result) countLostUserID(m *wire.Republished) {
	if m.LostUserID {
		r.DroppedUserIDs++
	}
}

func (r *Result) addError(err error) {
	r.Kept++
	if errors.Is(err, ErrUserID) {
		r.KeptForUserID++
	}
	if len(r.Errors) < maxResultErrors {
		r.Errors = append(r.Errors, err)
	}
}

// addFirstError adds an error that is not about one message, and must not get lost among those.
func (r *Result) addFirstError(err error) {
	r.Errors = append([]error{err}, r.Errors[:min(len(r.Errors), maxResultErrors-1)]...)
}

const maxResultErrors = 100

// explainReadError adds the queue and the likely cause to an error, which can be nil.
func (o *Operator) explainReadError(ctx context.Context, queue string, err error) error {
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
	ctx context.Context, queue, note string, opts readOptions, decide func(amqp.Delivery) (destination string, chosen bool, err error),
) (Result, error) {
	var result Result
	if strings.TrimSpace(note) == "" {
		return result, fmt.Errorf("%w: note is empty: say why the messages are deleted", ladder.ErrInvalidConfig)
	}
	apiClock := o.measureAPIClock(ctx)
	var hasMissed bool
	err := o.readQueue(ctx, queue, opts, &result, func(r *reader.Reader) error {
		r.OtherClock = apiClock
		defer func() { hasMissed = r.HasMissed() }()
		return r.Batches(ctx, func(batch []amqp.Delivery) error {
			for _, raw := range batch {
				destination, chosen, err := decide(raw)
				if chosen && o.onChosen != nil {
					o.onChosen(err)
				}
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
				if opts.dryRun {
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
	if err == nil && hasMissed && apiClock != 0 {
		err = clocksDifferError(queue, apiClock)
	}
	return result, err
}

// maxDropClockDifference is how far the management API's clock may be from this machine's before a
// drop doubts both.
const maxDropClockDifference = 10 * time.Second

// measureAPIClock returns how far the management API's clock is ahead of this machine's. It returns
// 0 if that is within maxDropClockDifference, or unknown. Whether a queue may be read without the
// API is for checkReadable to decide.
func (o *Operator) measureAPIClock(ctx context.Context) time.Duration {
	api := o.client.Management
	if api == nil {
		return 0
	}
	// The exact measurement takes a second, so a rough one comes first.
	if now, err := api.Time(ctx); err != nil || time.Since(now).Abs() < maxDropClockDifference/2 {
		return 0
	}
	behind, err := api.ClockDifference(ctx)
	if err != nil || behind.Abs() <= maxDropClockDifference {
		return 0
	}
	return -behind
}

func clocksDifferError(queue string, apiClock time.Duration) error {
	now := time.Now().UTC()
	return fmt.Errorf("ladder: stopped deleting from %s, because messages are missing, and new ones could be mistaken for them: "+
		"this machine's clock shows %s, but the management API's shows %s: correct the wrong clock, and list the queue before you try again",
		queue, now.Format(time.RFC3339), now.Add(apiClock).Format(time.RFC3339))
}

// withoutManagementAPI returns a copy of o that uses only AMQP, and accepts unseen policies. The
// caller must have checked that reading the queue neither drops nor hides messages.
func (o *Operator) withoutManagementAPI() *Operator {
	other := *o
	other.client.Management = nil
	other.config.AllowUnseenPolicies = true
	return &other
}

// A Scan says how much of a queue [Operator.ScanFailed] or [Operator.ScanParked] has seen.
type Scan struct {
	// Read is the number of messages that were read.
	Read int
	// Unread is the queue's length at the start of the scan, minus Read.
	Unread int
	// Skipped is how many of the messages that ScanFailed has read were left out, because nothing
	// says that they have failed; see [Operator.ListFailed].
	Skipped int
	// Delayed is how many messages could not be read, because the queue holds them until the time in
	// their header x-opt-delivery-time. It is some seconds old, and 0 without the management API.
	Delayed int
	// Shared is true if the scan may have missed messages; see Result.Shared. Read and Unread can
	// then be too low.
	Shared bool
}

// scan calls f with the messages of a queue, and leaves them there.
func (o *Operator) scan(ctx context.Context, queue string, opts readOptions, f func(amqp.Delivery) (more bool)) (result Scan, err error) {
	var read Result
	opts.onDelayed = func(n int) { result.Delayed = n }
	err = o.readQueue(ctx, queue, opts, &read, func(r *reader.Reader) error {
		r.ReadOnly = true
		defer func() { result.Unread = max(r.Length()-result.Read, 0) }()
		show := func(raw amqp.Delivery) (more bool) {
			// Read almost nothing while f runs, or a slow f would let all prefetched messages gather
			// in memory.
			lift := r.Session.Throttle(0)
			defer lift() // after a panic too, or the connection would be slow to close
			return f(raw)
		}
		for more := true; more; {
			raw, ok, err := r.Next(ctx)
			if err != nil || !ok {
				return err
			}
			if result.Read == 0 && o.onFirstMessage != nil {
				o.onFirstMessage()
			}
			r.Keep(raw)
			result.Read++
			raw.Acknowledger = nil
			more = show(raw)
		}
		return nil
	})
	result.Shared = read.Shared
	return result, err
}

// listMessages reads at most limit messages of a queue, and leaves them there. It skips those for
// which parse returns false.
func listMessages[T any](ctx context.Context, o *Operator, queue string, limit int, options []ListOption, parse func(amqp.Delivery) (T, bool)) ([]T, error) {
	var opts listOptions
	for _, option := range options {
		option.applyList(&opts)
	}
	var all []T
	var size, skipped int
	isFull := func() bool { return len(all)+skipped >= limit || size >= maxListBytes }
	limited := readOptions{maxMessages: max(limit, 1), shouldStop: isFull}
	seen, err := o.scan(ctx, queue, limited, func(raw amqp.Delivery) bool {
		if message, isListed := parse(raw); isListed {
			all = append(all, message)
		} else {
			skipped++
		}
		size += len(raw.Body)
		return true
	})
	if skipped > 0 {
		o.client.Logger.WarnContext(ctx, "ladder: a list skipped messages, because nothing says that they have failed; see ops.Config.FailedQueues",
			"ladder", o.client.Ladder.String(), "queue", queue, "messages", skipped)
	}
	if unlisted := seen.Unread + seen.Delayed + skipped; err == nil && opts.onCut != nil && unlisted > 0 {
		opts.onCut(unlisted)
	}
	return all, err
}

// maxListBytes limits the total size of the bodies in a list, because the whole list is in memory.
const maxListBytes = 64 << 20

// readQueue connects, calls f with a reader of a queue that is not a level, and requeues the
// messages that f kept. It sets result.Shared if the reader may have missed messages.
func (o *Operator) readQueue(ctx context.Context, queue string, opts readOptions, result *Result, f func(*reader.Reader) error) error {
	if opts.maxMessages < 0 {
		return fmt.Errorf("%w: First(%d): must not be negative", ladder.ErrInvalidConfig, opts.maxMessages)
	}
	return o.client.WithReusableSession(ctx, func(s *session.Session) (back bool, err error) {
		if err := snapshot.CheckLongName(ctx, &o.client, s, queue); err != nil {
			return false, err
		}
		limit, delayed, err := o.checkReadable(ctx, s, queue)
		if err != nil {
			return false, err
		}
		reportDelayed(queue, delayed, opts, result)
		if limit != nil {
			// An empty queue has nothing to lose. It is not read, because a message could arrive.
			if state, err := broker.Count(ctx, s, queue); err == nil && state.Messages+state.Consumers == 0 {
				return true, nil
			}
			return false, fmt.Errorf("%w, and try again", limit.err())
		}
		r := &reader.Reader{
			Session:         s,
			Queue:           queue,
			Limit:           opts.maxMessages,
			Poll:            o.useBasicGet,
			IsClassic:       sync.OnceValue(func() bool { return o.isClassic(ctx, s, queue) }),
			Done:            opts.shouldStop,
			OnlyDueMessages: queue != o.client.Ladder.StoppedQueue(),
		}
		if r.Limit == 0 {
			r.MaxWait = reader.ContentionTimeout
		}
		defer func() { // makes sure that the broker receives all acknowledgements, even if f panics
			r.Abandon(ctx)
			if !back || !r.ReadOnly {
				session.Linger(context.WithoutCancel(ctx), s.Channel)
			}
		}()
		if err = r.AwaitOthers(ctx); err == nil {
			err = r.RunAndFlushAcks(ctx, f)
		}
		if err == nil {
			result.Shared = r.Incomplete()
			back, err = r.RequeueAndWait(ctx)
		}
		return back, o.explainReadError(ctx, queue, err)
	})
}

// reportDelayed says that a reader cannot see n messages, which wait for their delivery time.
func reportDelayed(queue string, n int, opts readOptions, result *Result) {
	if n == 0 {
		return
	}
	line := "not seen: " + humanize.Count(n, "message") + " that RabbitMQ delays in " + queue
	result.Unseen = append(result.Unseen, line)
	if opts.onUnseen != nil {
		opts.onUnseen(line)
	}
	if opts.onDelayed != nil {
		opts.onDelayed(n)
	}
}

// isClassic reports whether a queue is known to be a classic one. It prefers the management API,
// because asking over AMQP leaves an error in the broker's log, and fails for a very long name.
func (o *Operator) isClassic(ctx context.Context, s *session.Session, queue string) bool {
	if o.client.Management != nil {
		const maxWait = 2 * time.Second // other readers can't see the messages meanwhile
		asking, cancel := context.WithTimeout(ctx, maxWait)
		defer cancel()
		if q, err := o.client.Management.Queue(asking, o.client.VHost, queue); err == nil {
			return q.Type == string(ladder.Classic)
		}
	}
	_, classic := declare.TypeOf(ctx, s, queue)
	return classic
}
