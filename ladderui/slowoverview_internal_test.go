package ladderui

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestOnlyASlowGroupingSendsTheBoardAhead(t *testing.T) {
	t.Parallel()
	for takes, want := range map[time.Duration][]string{
		progressDelay / 2: {"overview"},
		progressDelay * 2: {"overview", "progress", "board ahead", "progress"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var parts []string
			r := requestWith(t.Context(), false)
			r.write = func(part string, _ any) { parts = append(parts, part) }
			inspecting, endInspection := context.WithCancel(t.Context())
			out := new(handler).newOverviewWriter(inspecting, r, nil)
			endInspection() // so quickly that the handler needs no broker
			out.writeTop(overviewPage{dashboard: new(dashboard)})
			r.runWithProgress("Grouping.", func() { time.Sleep(takes) })
			assert.Equal(t, want, parts, takes)
		})
	}
}
