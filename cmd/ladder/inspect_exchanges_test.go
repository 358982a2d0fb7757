package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/ops"
)

func TestInspectPrintsExchanges(t *testing.T) {
	t.Parallel()
	var b strings.Builder
	require.NoError(t, printReport(&b, &ops.Report{
		Exchanges: []string{"audit", "events"}, Entries: []ops.Entry{{Exchange: "events", Messages: 40, Stuck: true}},
	}))
	printed := strings.Join(strings.Fields(b.String()), " ")
	assert.Contains(t, printed, "entry queue of messages stuck exchange events 40 yes")
	assert.Contains(t, printed, "exchanges: audit, events")
}
