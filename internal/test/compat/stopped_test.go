package compat

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/wire"
)

// withStopped is the first release with stopped messages.
const withStopped = "338e5657"

// storedWithStopped is like storedLater, for testdata/stored/later/keys/routes/stopped.
var storedWithStopped = map[string][]string{
	"stopped": {
		`listed "retried"`, `received "retried" for welcome, attempt 2, after "busy" in mailer`,
		`listed "hurried"`, `received "hurried" for welcome, attempt 1`,
		`listed "replayed"`, `a level holds "replayed" for welcome, attempt 1`,
		`listed "dropped"`,
	},
}

func TestDataOfStoppedMessagesSurvivesUpgrade(t *testing.T) {
	t.Parallel()
	requireDataSince(t, withStopped, storedWithStopped)
}

// withStopTimes is the first release that stores when a message was stopped.
const withStopTimes = "d8fc0df2"

// No public name shows the time of a stop. It keeps a replay or a drop from taking later messages.
func TestDataOfStopTimesSurvivesUpgrade(t *testing.T) {
	t.Parallel()
	began := time.Now()
	s := leave(t, treeOf(t, withStopTimes), "stopped")
	l := fixture.MustLadder(t, ladder.Config{Name: "stopped", Levels: 2, Unit: 20 * time.Minute})
	ch := fixture.OpenChannel(t, s.url)
	for range 4 {
		d, found, err := ch.Get(l.StoppedQueue(), true)
		require.NoError(t, err)
		require.True(t, found)
		stopped, ok := wire.StopTime(d.Headers)
		require.True(t, ok, "%s has no time", d.Body)
		assert.WithinRange(t, stopped, began, time.Now())
	}
}
