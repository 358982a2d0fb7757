package gate

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// A consumer that waits for a permit reads the gate's state again whenever it wakes up. The time
// between two readings need not be a multiple of the number of consumers.
func TestReadingTheStateDoesNotDelayAPermit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const consumers = 3
		g := newGate(time.Second, new([]string))
		g.SetShare(consumers, time.Now(), time.Now().Add(time.Hour))
		take(t, g)
		wait := g.State().Wait
		due := time.Now().Add(wait)

		time.Sleep(time.Nanosecond)
		require.Less(t, g.State().Wait, wait, "time has passed")
		time.Sleep(time.Until(due))
		take(t, g)
	})
}
