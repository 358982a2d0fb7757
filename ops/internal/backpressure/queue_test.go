package backpressure

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

func TestAMatchingCountProvesNoSize(t *testing.T) {
	t.Parallel()
	own := amount{9, 90}
	for _, consumers := range []int{0, 1} {
		for _, reported := range []*amount{{9, 9000}, {}, nil} {
			q := &queue{limiter: &Limiter{}, limits: limits{amount: amount{unlimited, 10_000}}, consumers: consumers}
			q.estimateUsed() // it is empty
			q.sinceEmpty, q.recent = own, []sentBatch{{own, time.Now()}}
			q.ready, q.reported = 9, reported
			q.estimateUsed()
			trusted := q.bytesKnown && q.used.bytes < 9000
			assert.Equal(t, consumers == 0 && (reported == nil || reported.bytes == 0), trusted, "%d consumers, %v", consumers, reported)
		}
	}
}

func TestDelayedMessagesUseUpTheLimits(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		limits   amount
		reported *amount
		hasRoom  bool
	}{
		"below the length": {limits: amount{200, unlimited}, hasRoom: true},
		"at the length":    {limits: amount{90, unlimited}},
		"below the bytes":  {limits: amount{unlimited, 20_000}, reported: &amount{90, 9000}, hasRoom: true},
		"at the bytes":     {limits: amount{unlimited, 9000}, reported: &amount{90, 9000}},
		"of unknown size":  {limits: amount{unlimited, 20_000}},
	} {
		q := &queue{limiter: &Limiter{}, limits: limits{amount: test.limits}, allowed: test.limits, delayed: 90, reported: test.reported}
		q.estimateUsed()
		hasRoom, err := q.hasRoomFor(Load{body: 100}, false)
		require.NoError(t, err, name)
		assert.Equal(t, test.hasRoom, hasRoom, name)
	}
}

// A consumer can return each replayed message, and the statistics show that only later.
func TestRecentMessagesMayBeDelayedRetries(t *testing.T) {
	t.Parallel()
	for _, delaysRequeues := range []bool{false, true} {
		q := &queue{limiter: &Limiter{}, limits: limits{amount: amount{100, unlimited}, delaysRequeues: delaysRequeues}}
		q.consumerSeenAt = time.Now() // it has left since
		q.recent = []sentBatch{{amount{7, 70}, time.Now().Add(-time.Hour)}, {amount{50, 500}, time.Now()}}
		q.estimateUsed()
		assert.Equal(t, delaysRequeues, q.used.messages == 50, q.used)
	}
}

func TestDelayedRetriesAreNotGuessedWhileTheAPIIsDown(t *testing.T) {
	t.Parallel()
	down := httptest.NewServer(http.NotFoundHandler())
	defer down.Close()
	api, err := management.New(management.Config{URL: "http://user:password@" + down.Listener.Addr().String(), Timeout: time.Minute})
	require.NoError(t, err)
	defer api.Close()
	q := &queue{
		limiter:     &Limiter{Client: &broker.Client{Management: api}},
		limits:      limits{amount: amount{100, unlimited}, delaysRequeues: true},
		refreshedAt: time.Now().Add(-time.Hour),
	}
	require.NoError(t, q.measure(t.Context(), []Load{{}}, 0))
	_, err = q.hasRoomFor(Load{}, true)
	require.ErrorContains(t, err, "when the API answers")
}
