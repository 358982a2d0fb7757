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
// says. Without that setting and the management API, it needs configure permission for the journal, or
// it reports false.
func (o *Operator) HasJournal(ctx context.Context) (bool, error) { return o.site.HasJournal(ctx) }

// A JournalReader reads the journal, and keeps its notes in memory: about 70 bytes for each. It is
// safe for concurrent use. It has no connection between two calls, and need not be closed.
type JournalReader struct {
	site      *broker.Client
	since     time.Time
	allowance time.Duration

	turn    chan struct{} // holds a token during a Read, and guards the rest
	book    journalindex.Index
	last    *lastRead // nil before the first
	trimmed bool      // the stream has deleted notes that the reader would have read
}

// lastRead is the last message that a reader has read. It shows whether the stream is still the same.
type lastRead struct {
	offset int64
	start  []byte // of its body, with the writer and the number
}

// JournalReader returns a reader for the notes from a time on, or for all if since is zero. A later
// time makes the first Read faster.
func (o *Operator) JournalReader(since time.Time) *JournalReader {
	return &JournalReader{site: &o.site, since: since, allowance: o.config.Allowance, turn: make(chan struct{}, 1)}
}

// clockMargin allows for the broker's clock, by which a stream finds a time.
const clockMargin = 10 * time.Minute

// Read returns the journal as it is now. It fetches only the notes that earlier calls have not, and
// forgets those that the stream has deleted. Consumers send their notes within five seconds.
//
// The user needs read permission for [ladder.Ladder.JournalStream], and nothing else. In a cluster,
// one of the URLs must lead to a node with a replica of the stream. The error wraps [ErrNoJournal] if
// the stream does not exist.
func (r *JournalReader) Read(ctx context.Context) (*Journal, error) {
	select {
	case r.turn <- struct{}{}:
		defer func() { <-r.turn }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	began := time.Now()
	err := r.site.ReadJournal(ctx, func(from *journal.Reader) error { return r.catchUp(ctx, from) })
	if errors.Is(err, broker.ErrNoStream) {
		r.book, r.last = journalindex.Index{}, nil
		return nil, noJournal(r.site.Ladder)
	}
	if err != nil {
		return nil, err
	}
	return r.journalAt(began), nil
}

func noJournal(l *ladder.Ladder) error {
	return fmt.Errorf("%w for %s: set Journal: true in the ladder.Config of its consumers; if they are passive, also run `ladder %sdeclare`",
		ErrNoJournal, l, broker.JournalFlags(l))
}

var errOtherStream = errors.New("the stream was declared anew")

// catchUp reads the new notes.
func (r *JournalReader) catchUp(ctx context.Context, from *journal.Reader) error {
	whole, err := from.Span(ctx, time.Time{})
	span := whole
	if err == nil && !r.since.IsZero() && whole.First <= whole.Last {
		span, err = from.Span(ctx, r.since.Add(-clockMargin))
	}
	if err != nil {
		return err
	}
	r.trimmed = whole.First > 0 && span.First == whole.First
	if r.last != nil && span.First <= r.last.offset && r.last.offset <= span.Last {
		r.book.Forget(span.First)
		if err := r.read(ctx, from, journal.Span{First: r.last.offset, Last: span.Last}); !errors.Is(err, errOtherStream) {
			return err
		}
	}
	r.book, r.last = journalindex.Index{}, nil
	return r.read(ctx, from, span)
}

func (r *JournalReader) read(ctx context.Context, from *journal.Reader, span journal.Span) error {
	var batch journal.Batch
	return from.Read(ctx, span, func(offset int64, body []byte) error {
		start := body[:min(len(body), 128)]
		if r.last != nil && offset == r.last.offset {
			if !bytes.Equal(start, r.last.start) {
				return errOtherStream
			}
			return nil
		}
		batch.Decode(offset, body)
		r.book.Add(&batch)
		r.last = &lastRead{offset, slices.Clone(start)}
		return nil
	})
}
