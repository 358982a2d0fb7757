package overview

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/ops"
)

func TestOverviewNamesAStuckExchange(t *testing.T) {
	t.Parallel()
	report := &ops.Report{Entries: []ops.Entry{{Exchange: "events", Messages: 40, Stuck: true}}}
	assert.Contains(t, stuckWarning(report), "Exchange events does not take its messages: 40 waiting")
}
