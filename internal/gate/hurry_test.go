//go:build !race

package gate

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestHurriedMessageIsAProbeAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newKeyedGate(10)
		defer g.Stop()
		refuse := func(p Permit) {
			require.True(t, p.Granted())
			p.ReportUnavailable("id", time.Hour, errDown)
			p.Release()
		}
		hurried := Arrival{Hurried: true}
		refuse(startOrNot(g, Arrival{}))
		assert.False(t, startOrNot(g, Arrival{}).Granted())

		refuse(startOrNot(g, hurried))
		assert.False(t, startOrNot(g, hurried).Granted(), "the dependency has just refused a probe")

		time.Sleep(minProbeInterval)
		probe := startOrNot(g, hurried)
		require.True(t, probe.Granted())
		probe.ReportAvailable()
		assert.False(t, g.HoldsBack(""))
	})
}

func TestHurriedMessagesOfALongOutageAllReturnSoon(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const hurriedAt = time.Hour
		m := newModel(10, 100, nil)
		m.call = func(string) (time.Duration, error) {
			if m.now() < hurriedAt {
				return time.Millisecond, errDown
			}
			return 200 * time.Millisecond, nil
		}
		m.send(5, 1)
		m.after(hurriedAt, func() {
			for range 200 {
				m.queue = append(m.queue, &message{key: firstKey, hurried: true, sent: time.Now()})
			}
		})
		m.run(hurriedAt + 10*time.Second)
		assert.GreaterOrEqual(t, len(m.waits[false]), 200)
	})
}

func TestHurriedBacklogUsesARaisedLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		limit := Limit{Interval: time.Minute}
		m := newLimitedModel(1, &limit, 100*time.Millisecond)
		m.send(1000, 1)
		var deferralsBefore int
		m.after(2*time.Hour+time.Second, func() {
			deferralsBefore = m.deferrals
			limit = fiveASecond
			for _, msg := range m.takeDeferred() {
				msg.hurried = true
				m.queue = append(m.queue, msg)
			}
		})
		m.run(4 * time.Hour)
		require.Len(t, m.waits[false], 1000)
		assert.Less(t, m.lastEnd, 2*time.Hour+200*time.Second)
		assert.Less(t, m.deferrals-deferralsBefore, 3000)
	})
}
