package overview

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

func TestReasonNamesItsLargestKeys(t *testing.T) {
	t.Parallel()
	failed, d := GroupSet{}, &Journal{retriesByQueue: map[string]int{}, retriesByReason: map[reasonKey]*retryGroup{}}
	add := func(key string, hasKey bool, failures, retries int) {
		for range failures {
			failed.Add(FailedMessage(&ladder.Delivery{Failure: &ladder.Failure{Reason: "refused", Key: key, HasKey: hasKey}}))
		}
		for range retries {
			d.addRetry(ops.Note{Queue: "hooks", Reason: "refused", Key: key, HasKey: hasKey}, causeCache{}.parse("refused"))
		}
	}
	for i := range 1000 {
		add(fmt.Sprint("shop-", i), true, 1, 1)
	}
	add("both", true, 3, 2)
	add("retrying", true, 0, 4)
	add("", true, 3, 0)
	add("", false, 9, 9)
	all := Reasons(d, time.Time{}, map[string][]Group{"hooks.failed": failed.Sorted()}, []ops.ConsumerQueue{{Queue: "hooks"}})
	require.Len(t, all, 1)
	assert.Equal(t, []Value{{Text: "both", Messages: 5, Failed: 3}, {Text: "retrying", Messages: 4}, {Messages: 3, Failed: 3}}, all[0].Keys)
	assert.Equal(t, 1000, all[0].MoreKeys)
}

func TestQuoteKey(t *testing.T) {
	t.Parallel()
	assert.Equal(t, `""`, QuoteKey(""))
	assert.Equal(t, `"\x1b[2J\n\u202e\x60ladder remove\x60"`, QuoteKey("\x1b[2J\n\u202e`ladder remove`"))
	assert.Equal(t, `"€€€€€€…€€€€€€7"`, QuoteKey(strings.Repeat("€", 80)+"7"))
}
