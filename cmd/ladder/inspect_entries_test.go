package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/ops"
)

func TestInspectPrintsEntries(t *testing.T) {
	t.Parallel()
	now := time.Now()
	var b strings.Builder
	require.NoError(t, printReport(&b, &ops.Report{
		Taken:        now,
		Entries:      []ops.Entry{{Target: "orders", Messages: 40, Stuck: true, Since: new(now.Add(-time.Minute))}, {Target: "busy", Messages: 2}},
		Destinations: []ops.Destination{{Destination: "order", Target: "orders", Isolated: true}, {Destination: "mail", Target: "mailer", Direct: true}},
	}))
	printed := strings.Join(strings.Fields(b.String()), " ")
	assert.Contains(t, printed, "entry queue of messages stuck orders 40 at least 1m busy 2 -")
	assert.Contains(t, printed, "order orders (isolated)")
	assert.Contains(t, printed, "mail mailer (direct)")
}
