package ladderui

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/ops"
)

var noon = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

func TestChart(t *testing.T) {
	t.Parallel()
	c := newChart("<b>", evenEdges(noon, time.Hour, 2), series{"</title><script>", "warn"}, series{"lost", "bad"})
	for at, n := range map[time.Duration]int{-1: 7, 0: 1000, time.Hour - 1: 500, time.Hour: 3, 2 * time.Hour: 7} {
		c.add(noon.Add(at), 0, n)
	}
	c.add(noon, 1, 1)
	assert.Equal(t, []int{1500, 1}, c.Bars[0].Values)
	assert.Equal(t, []int{3, 0}, c.Bars[1].Values)
	d := c.Layout()
	assert.Equal(t, 1600, d.Top)
	assert.Equal(t, []segment{{"warn", "6.25%", "93.75%"}, {"bad", "4.75%", "1.50%"}}, d.Columns[0].Segments)
	text := string(render("chart", c))
	assert.Contains(t, text, `<td class="n">1,500</td>`)
	assert.NotContains(t, text, "<script>")
	assert.NotContains(t, text, "<h2><b>")
}

func TestPeriodsEndWithTheBarOfNow(t *testing.T) {
	t.Parallel()
	now := noon.Add(100*time.Minute + 7*time.Second)
	for _, p := range periods {
		c := p.failureChart(now, []ops.Failures{{From: now.Truncate(min(p.barLength, time.Hour)), Retried: 2, Postponed: 1, Failed: 4}}, func(ops.Failures) bool { return true })
		assert.Equal(t, []int{3, 4}, c.Bars[len(c.Bars)-1].Values, p.Name)
		assert.Equal(t, p.Length, c.end.Sub(c.Bars[0].From), p.Name)
	}
}
