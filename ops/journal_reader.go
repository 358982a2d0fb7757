package ops

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/journalindex"
)

// ErrNoJournal means that the ladder has no journal on the broker; see [ladder.Config].Journal.
var ErrNoJournal = errors.New("ladder: there is no journal")

// HasJournal reports whether the broker has the ladder's journal, whatever [ladder.Config].Journal
// says. If that setting is off and there is no management API, the check needs configure permission
// for the journal. Without that permission, the result is false.
func (o *Operator) HasJournal(ctx context.Context) (bool, error) { return o.client.HasJournal(ctx) }

// A JournalReader reads the journal, and keeps each record ([Note]) in about 70 bytes of memory.
// The reader is safe for concurrent use. It connects only during a call, and need not be closed.
type JournalReader struct {
	client       *broker.Client
	since        time.Time
	overdueAfter time.Duration

	lock    chan struct{} // holds a token during a Read, and guards the fields below
	index   journalindex.Index
	last    *readPosition // nil until a message has been read
	trimmed bool          // the stream has deleted notes that the reader would have read
}

// A readPosition identifies the last stream message that was read. If its offset later holds
// another body, the stream was deleted and declared again.
type readPosition struct {
	offset     int64
	bodyPrefix []byte // includes the writer's ID and the batch number, so it is unique
}

// JournalReader returns a reader that starts at the given time, or at the oldest note if the time
// is zero. A later start makes the first Read faster.
func (o *Operator) JournalReader(since time.Time) *JournalReader {
	return &JournalReader{client: &o.client, since: since, overdueAfter: o.config.Allowance, lock: make(chan struct{}, 1)}
}

// clockSkewMargin is how long before the requested time a read starts. Notes carry the time of
// their writer's clock, but a stream seeks by the broker's clock, and the two can differ.
const clockSkewMargin = 10 * time.Minute

// Read returns the journal as it is now. It fetches only the notes added since the last call, and
// forgets those that the stream has deleted. Consumers send their notes within five seconds.
//
// The user needs read permission for [ladder.Ladder.JournalStream], and nothing else. In a cluster,
// one of the URLs must lead to a node with a replica of the stream. The error wraps [ErrNoJournal]
// if the stream does not exist.
func (r *JournalReader) Read(ctx context.Context) (*Journal, error) {
	select {
	case r.lock <- struct{}{}:
		defer func() { <-r.lock }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	began := time.Now()
	err := r.client.ReadJournal(ctx, func(from *journal.Reader) error { return r.catchUp(ctx, from) })
	if errors.Is(err, broker.ErrNoStream) {
		r.index = journalindex.Index{}
		r.last = nil
		return nil, noJournalError(r.client.Ladder)
	}
	if err != nil {
		return nil, err
	}
	return r.newJournal(began), nil
}

func noJournalError(l *ladder.Ladder) error {
	return fmt.Errorf("%w for %s: set Journal: true in the ladder.Config of its consumers; if they are passive, also run `ladder %sdeclare`",
		ErrNoJournal, l, broker.JournalFlags(l))
}

var errStreamRecreated = errors.New("the stream was declared anew")

// catchUp adds new notes to the index. It rebuilds the index if the last read position is gone.
func (r *JournalReader) catchUp(ctx context.Context, from *journal.Reader) error {
	whole, err := from.Span(ctx, time.Time{})
	span := whole
	if err == nil && !r.since.IsZero() && whole.First <= whole.Last {
		span, err = from.Span(ctx, r.since.Add(-clockSkewMargin))
	}
	if err != nil {
		return err
	}
	r.trimmed = whole.First > 0 && span.First == whole.First
	if r.last != nil && span.First <= r.last.offset && r.last.offset <= span.Last {
		r.index.TrimBefore(span.First)
		rest := journal.Span{First: r.last.offset, Last: span.Last}
		if err := r.readSpan(ctx, from, rest); !errors.Is(err, errStreamRecreated) {
			return err
		}
	}
	r.index = journalindex.Index{}
	r.last = nil
	return r.readSpan(ctx, from, span)
}

func (r *JournalReader) readSpan(ctx context.Context, from *journal.Reader, span journal.Span) error {
	var batch journal.Batch
	return from.Read(ctx, span, func(offset int64, body []byte) error {
		start := body[:min(len(body), 128)]
		if r.last != nil && offset == r.last.offset {
			if !bytes.Equal(start, r.last.bodyPrefix) {
				return errStreamRecreated
			}
			return nil
		}
		batch.Decode(offset, body)
		r.index.Add(&batch)
		r.last = &readPosition{offset, slices.Clone(start)}
		return nil
	})
}
