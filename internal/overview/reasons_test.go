package overview

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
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
