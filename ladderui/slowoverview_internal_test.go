package ladderui

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

func TestOnlyASlowGroupingSendsTheBoardAhead(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	var h handler
	h.Operator, err = ops.New(ops.Config{Ladder: l, Connection: &ladder.Connection{URLs: []string{"amqp://127.0.0.1:1"}}})
	require.NoError(t, err)
	t.Cleanup(h.Operator.Close)
	for takes, want := range map[time.Duration][]string{
		progressDelay / 2: {"overview"},
		progressDelay * 2: {"overview", "progress", "board ahead", "progress"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var parts []string
			r := requestWith(t.Context(), false)
			r.write = func(part string, _ any) { parts = append(parts, part) }
			out, stopCounting := h.newOverviewWriter(r, nil)
			stopCounting() // the inspection is so quick that the handler needs no broker
			out.writeTop(overviewPage{dashboard: new(dashboard)})
			r.runWithProgress("Grouping.", func() { time.Sleep(takes) })
			assert.Equal(t, want, parts, takes)
		})
	}
}
