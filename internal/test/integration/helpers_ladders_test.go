package integration_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// mustLadder returns a ladder whose configuration the test knows to be valid.
func mustLadder(t require.TestingT, config ladder.Config) *ladder.Ladder {
	l, err := ladder.New(config)
	require.NoError(t, err)
	return l
}

// small is a ladder that is quick to declare.
func small(tb testing.TB) *ladder.Ladder {
	tb.Helper()
	return mustLadder(tb, ladder.Config{Name: "small", Unit: 10 * time.Millisecond, Levels: 5})
}

func faultLadder(tb testing.TB) *ladder.Ladder {
	tb.Helper()
	return mustLadder(tb, ladder.Config{Name: "faults", Unit: 10 * time.Millisecond, Levels: 8})
}

// slow configures a ladder in which no message moves during a test.
func slow(change ...func(*ladder.Config)) ladder.Config {
	c := ladder.Config{Levels: 4, Unit: 10 * time.Minute}
	for _, f := range change {
		f(&c)
	}
	return c
}

func named(name string) func(*ladder.Config) { return func(c *ladder.Config) { c.Name = name } }

func classic(c *ladder.Config) { c.QueueType = ladder.Classic }

// foreign has the configurations of other programs' ladders.
var foreign = map[string]ladder.Config{
	"NServiceBus":     {Format: ladder.FormatNServiceBusV2},
	"Celery, quorum":  {Format: ladder.FormatCelery},
	"Celery, classic": {Format: ladder.FormatCelery, QueueType: ladder.Classic},
}

// onForeignLadders runs a long test on each foreign ladder at the same time. Subtests that call
// t.Parallel would begin after all other tests.
func onForeignLadders(t *testing.T, test func(*testing.T, ladder.Config)) {
	t.Helper()
	var running sync.WaitGroup
	for name, config := range foreign {
		running.Go(func() {
			t.Run(name, func(t *testing.T) { test(t, config) })
		})
	}
	running.Wait()
}

// theirBits formats a delay as both programs do.
func theirBits(units int) string {
	return strings.Join(strings.Split(fmt.Sprintf("%028b", units), ""), ".") + "."
}
