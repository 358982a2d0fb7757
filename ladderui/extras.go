package ladderui

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// extras holds the optional summaries that a page shows in addition to the queue counts.
type extras struct {
	Journal      *journalSummary // nil if there is no journal, or it could not be read
	TimerSummary *timerSummary   // nil if there is no database, or it could not be read
	JournalErr   error
}

// startLoadingExtras loads both summaries concurrently, and returns a function that waits for them.
// The timeout counts from the call of startLoadingExtras.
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
			if o, err := h.timerCache.get(ctx, &h.background, maxCacheAge, h.loadTimerSummary); err == nil { // startTimerCheck reports database errors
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
