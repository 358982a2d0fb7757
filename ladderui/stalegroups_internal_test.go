package ladderui

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/overview"
)

func requestWith(ctx context.Context, isRenewal bool) *request {
	return &request{
		Request:   httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil),
		began:     time.Now(),
		isRenewal: isRenewal,
		write:     func(string, any) {},
	}
}

func TestRenewalsKeepTheGroupsOfAQueueThatGrowsTooLarge(t *testing.T) {
	t.Parallel()
	var h handler
	h.groupCache.set("mailer.failed", cachedGroups{
		Groups: []overview.Group{{Label: "disk full", Messages: 3}}, Length: 3,
		scannedAt: time.Now(),
		version:   queueVersion{length: 3},
	})
	grown := []queue{{Name: "mailer.failed", Ready: overview.MaxGroupedMessages + 1}}
	load := requestWith(t.Context(), false)
	renewal := requestWith(t.Context(), true)

	kept := h.groupQueues(renewal, grown, nil)[0]
	assert.Len(t, kept.Groups, 1)
	assert.Equal(t, []string{"mailer.failed"}, kept.Stale().Changed)

	loaded := h.groupQueues(load, grown, nil)
	assert.True(t, loaded[0].TooLarge)
	assert.Equal(t, loaded, h.groupQueues(renewal, grown, nil), "the old groups don't return")
}

func TestAnAbortedLoadDoesNotCountAsGrouping(t *testing.T) {
	t.Parallel()
	var h handler
	failed := make([]groupedQueue, 1)
	aborted, abort := context.WithCancel(t.Context())
	abort()
	assert.Zero(t, *h.groupingTime(requestWith(aborted, false), "", failed))
	assert.NotZero(t, *h.groupingTime(requestWith(t.Context(), false), "", failed))
}
