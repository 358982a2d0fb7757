package ladderui

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// sides has what a page shows beside the broker's report. Each part can be lacking.
type sides struct {
	Journal    *digest  // nil without a journal
	Outlook    *outlook // nil without timers
	JournalErr error
}

// lookAside begins to read the journal and the timers. The result waits for them, until patience has
// passed since the beginning.
func (h *handler) lookAside(ctx context.Context, patience time.Duration) func() sides {
	ctx, cancel := context.WithTimeout(ctx, patience)
	var s sides
	var wg sync.WaitGroup
	wg.Go(func() {
		s.Journal, s.JournalErr = h.digest.get(ctx, &h.background, oldestAnswer, h.loadDigest)
		if errors.Is(s.JournalErr, context.DeadlineExceeded) {
			s.JournalErr = errors.New("the journal has not answered yet")
		} else if s.JournalErr != nil {
			s.JournalErr = fmt.Errorf("the journal cannot be read: %w", s.JournalErr)
		}
	})
	if h.Timers != nil {
		wg.Go(func() {
			if o, err := h.outlook.get(ctx, &h.background, oldestAnswer, h.loadOutlook); err == nil { // the findings report the database
				s.Outlook = &o
			}
		})
	}
	return func() sides {
		defer cancel()
		wg.Wait()
		return s
	}
}
