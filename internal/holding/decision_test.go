package holding

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/confirm"
)

// proven returns a decision whose first connection had a good echo, and its log.
func proven() (*Decision, *strings.Builder) {
	log := new(strings.Builder)
	d := NewDecision("ladder.25x1s", false, slog.New(slog.NewTextHandler(log, nil)))
	d.RecordProbe(1, nil)
	return d, log
}

func TestEchoIsVerified(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		held, plain int // ms
		want        string
	}{
		"punctual":                         {1002, 502, ""},
		"a clock slightly behind":          {960, 502, ""},
		"a clock 100 ms behind":            {902, 502, "early"},
		"the header is ignored":            {502, 0, "early"},
		"a slow broker ignores the header": {1002, 0, "late"},
		"the expiry starts after the hold": {1500, 500, "held too long"},
		"a clock a second ahead":           {2002, 502, "held too long"},
		"a clock a minute ahead":           {0, 502, "held too long"},
		"a slow broker":                    {0, 2900, "late"},
		"no answer":                        {0, 0, "late"},
	} {
		err := echo{held: time.Duration(c.held) * time.Millisecond, plain: time.Duration(c.plain) * time.Millisecond}.verify()
		if c.want == "" {
			require.NoError(t, err, name)
		} else {
			require.ErrorContains(t, err, c.want, name)
		}
	}
}

func TestProberLogsEachChangeOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d, log := proven()
		for i, step := range []struct {
			generation uint64
			err        error
			holding    bool // on the second connection
			lines      int
		}{
			{2, nil, true, 1},
			{2, errSlowEcho, true, 1},
			{1, errClockSet, true, 1},
			{2, errHeldTooLong, false, 2},
			{2, errSlowEcho, false, 2},
			{2, nil, true, 3},
			{3, errOldBroker, false, 4},
		} {
			d.RecordProbe(step.generation, step.err)
			assert.Equal(t, step.holding, d.Allows(2, "hold-0"), "step %d", i)
			assert.Equal(t, step.lines, strings.Count(log.String(), "\n"), "step %d", i)
		}
	})
}

func TestAnOldBrokerIsReportedOnce(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	d := NewDecision("ladder.25x1s", false, slog.New(slog.NewTextHandler(&log, nil)))
	d.RecordProbe(1, errOldBroker)
	d.RecordProbe(2, errOldBroker)
	assert.Equal(t, 1, strings.Count(log.String(), "older than RabbitMQ 4.4"))
}

func TestCooldownsOutlastConnectionsAndGrow(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d, log := proven()
		generation := uint64(1)
		for _, seconds := range []int{2, 8, 32, 128, 180, 180} {
			d.startCooldown("hold-0", confirm.ErrNacked)
			d.startCooldown("hold-0", confirm.ErrNacked)
			d.RecordConfirm("hold-0") // it was in flight before
			generation++
			d.RecordProbe(generation, nil)
			time.Sleep(time.Duration(seconds)*time.Second - 1)
			assert.False(t, d.Allows(generation, "hold-0"))
			assert.True(t, d.Allows(generation, "hold-1"))
			time.Sleep(time.Nanosecond)
			assert.True(t, d.Allows(generation, "hold-0"))
		}
		assert.Equal(t, 2, strings.Count(log.String(), "\n"))
		d.RecordConfirm("hold-0")
		assert.Equal(t, 2, strings.Count(log.String(), "use holding queues"))
	})
}

func TestSettingTheClockEndsHolding(t *testing.T) {
	t.Parallel()
	d, _ := proven()
	require.True(t, d.Allows(1, "hold-0"))
	d.last.wall = d.last.wall.Add(time.Second)
	assert.False(t, d.Allows(1, "hold-0"))
}
