package ladderui

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// extras has what a page shows beside the broker's report. Each part can be lacking.
type extras struct {
	Journal      *journalSummary // nil without a journal
	TimerSummary *timerSummary   // nil without timers
	JournalErr   error
}

// startLoadingExtras begins to read the journal and the timers. The result waits for them, until patience has
// passed since the beginning.
func (h *handler) startLoadingExtras(ctx context.Context, timeout time.Duration) func() extras {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	var s extras
	var wg sync.WaitGroup
	wg.Go(func() {
		s.Journal, s.JournalErr = h.journalCache.get(ctx, &h.background, maxCacheAge, h.loadJournalSummary)
		if errors.Is(s.JournalErr, context.DeadlineExceeded) {
			s.JournalErr = errors.New("the journal has not answered yet")
		} else if s.JournalErr != nil {
			s.JournalErr = fmt.Errorf("the journal cannot be read: %w", s.JournalErr)
		}
	})
	if h.Timers != nil {
		wg.Go(func() {
			if o, err := h.timerCache.get(ctx, &h.background, maxCacheAge, h.loadTimerSummary); err == nil { // the findings report the database
				s.TimerSummary = &o
			}
		})
	}
	return func() extras {
		defer cancel()
		wg.Wait()
		return s
	}
}
