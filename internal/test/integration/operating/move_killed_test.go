package operating_test

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

func TestFaultLongMoveKilledAgainAndAgain(t *testing.T) {
	t.Parallel()
	const messages, kills = 12_000, 10
	broker := brokertest.For(t).Broker
	from, to := newSite(t, broker, ladder.Config{Levels: 20, Unit: time.Second}), newSite(t, broker, ladder.Config{Levels: 24, Unit: 500 * time.Millisecond})
	there, here := from.collect(), to.collect()
	// Long enough that most messages still wait when the last process is done.
	due := from.fill(messages, 30*time.Second, 50*time.Second)
	m := mover{from.url, to.url, broker.ManagementURL(), from.ladder.Config(), to.ladder.Config()}
	killed := 0
	for range kills {
		if m.run(t, 1+rand.IntN(10)) {
			killed++
		}
	}
	m.run(t, 0)
	doubled := fixture.AllArrived(t, len(due), there, here)
	t.Logf("%d of %d messages were moved, %d of them twice, and %d processes killed", here.Different(), messages, doubled, killed)
	assert.Positive(t, killed)
	// Each process had one batch in flight. The broker may not have processed the acknowledgements
	// of another one.
	assert.LessOrEqual(t, doubled, kills*2*100)
	assert.Positive(t, here.Different())
	assert.Zero(t, from.inspect().Waiting)
}
