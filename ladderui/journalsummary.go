package ladderui

import (
	"context"
	"errors"
	"time"

	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/ops"
)

// readJournal returns the journal as it is now, or nil if the ladder has none.
func (h *handler) readJournal(ctx context.Context) (*ops.Journal, error) {
	// Check that the journal exists, because reading a missing journal makes the broker log an
	// error. Stop checking once the journal is found. Without the management API, the check itself
	// makes the broker log an error if the journal exists.
	if !h.hasJournal.Load() {
		if exists, err := h.Operator.HasJournal(ctx); !exists {
			if err == nil {
				h.journalMissingAt.Store(new(time.Now()))
			}
			return nil, err
		}
	}
	j, err := h.journal.Read(ctx)
	h.hasJournal.Store(!errors.Is(err, ops.ErrNoJournal))
	if errors.Is(err, ops.ErrNoJournal) {
		return nil, nil //nolint:nilnil // a missing journal is not an error
	}
	return j, err
}

// lacksJournal reports whether the broker has said that the ladder has no journal. The method does
// not ask the broker.
func (h *handler) lacksJournal() bool {
	return h.journalMissingAt.Load() != nil && !h.hasJournal.Load()
}

// loadJournalSummary reads and summarizes the journal. It returns nil if the ladder has no journal,
// and then does not check again for a minute, because each check can add a line to the broker's
// log.
func (h *handler) loadJournalSummary(ctx context.Context) (*overview.Journal, error) {
	if at := h.journalMissingAt.Load(); at != nil && time.Since(*at) < time.Minute && !h.hasJournal.Load() {
		return nil, nil //nolint:nilnil // a missing journal is not an error
	}
	j, err := h.readJournal(ctx)
	if j == nil {
		return nil, err
	}
	return overview.SummarizeJournal(j, ops.Query{}, func(ops.Note) {}), nil
}
