package overview

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/ops"
)

func TestADeletedQueueCountsOnce(t *testing.T) {
	t.Parallel()
	const label = "gateway is down"
	d := &Journal{retriesByReason: map[reasonKey]*retryGroup{{"sms", label}: {messages: 3}}}
	failed := map[string][]Group{"sms.failed": {{ID: GroupID(label), Label: label, Messages: 56}}}

	all := Reasons(d, time.Time{}, failed, nil)
	require.Len(t, all, 1)
	assert.Equal(t, "sms", all[0].Queue)
	assert.Equal(t, "sms.failed", all[0].FailedQueue)
	assert.Equal(t, 3, all[0].Retrying)
	assert.Equal(t, 56, all[0].Failed)

	all = Reasons(d, time.Time{}, map[string][]Group{"sms.failed": nil}, nil)
	require.Len(t, all, 1)
	assert.True(t, all[0].Ungrouped, "the number of its failed messages is unknown, and not 0")
}

func TestWhatFailsNowComesFirst(t *testing.T) {
	t.Parallel()
	now := time.Now()
	earlier := now.Add(-20 * time.Minute)
	d := &Journal{At: now, retriesByReason: map[reasonKey]*retryGroup{}, streaks: map[streakKey]streak{}}
	failed := map[string][]Group{"unread.failed": nil}
	var want []string
	for i, r := range []struct {
		label, queue     string
		last             time.Time
		retrying, failed int
	}{
		{"retried just now", "sms", now, 1, 0},
		{"failed just now", "sms", now, 0, 1},
		{"waits for a late retry", "sms", earlier, 500, 0},
		{"attempted just now, with an unread failed queue", "unread", now, 0, 0},
		{"an old pile", "sms", earlier, 0, 9000},
		{"replayed just now", "sms", now, 0, 0},
		{"replayed earlier", "sms", earlier, 0, 0},
	} {
		want = append(want, r.label)
		attempts := ops.Failures{From: r.last, First: r.last, Last: r.last, Queue: r.queue, Cause: r.label, Retried: 100 + i}
		if i == 0 {
			attempts.Retried = 200
		}
		d.recentFailures = append(d.recentFailures, attempts)
		d.retriesByReason[reasonKey{r.queue, r.label}] = &retryGroup{messages: r.retrying}
		if r.failed > 0 {
			failed["sms.failed"] = append(failed["sms.failed"], Group{ID: GroupID(r.label), Label: r.label, Messages: r.failed, Last: r.last})
		}
	}
	d.hourlyFailures = d.recentFailures
	d.findStreaks(causeCache{})
	assert.Equal(t, want, labelsOf(Reasons(d, now.Add(-time.Hour), failed, nil)))
	assert.Equal(t, []string{"failed just now", "an old pile"}, labelsOf(Reasons(nil, now, failed, nil)), "without a journal")
}

func labelsOf(reasons []*Reason) (labels []string) {
	for _, r := range reasons {
		labels = append(labels, r.Label)
	}
	return labels
}
