package operating_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// moverVariable makes this test's program the process that moves messages, and configures it.
const moverVariable = "LADDER_TEST_MOVER"

// A mover is the configuration of such a process. Without To, it realigns.
type mover struct {
	FromURL, ToURL, ManagementURL string
	From, To                      ladder.Config
}

// moveAndExit is that process.
func moveAndExit(text string) error {
	var m mover
	if err := json.Unmarshal([]byte(text), &m); err != nil {
		return err
	}
	operator := func(config ladder.Config, url string) (*ops.Operator, error) {
		l, err := ladder.New(config)
		if err != nil {
			return nil, err
		}
		return ops.New(ops.Config{Ladder: l, Connection: fixture.ConnectionTo(url), ManagementURL: m.ManagementURL})
	}
	from, err := operator(m.From, m.FromURL)
	if err != nil {
		return err
	}
	progress := func(ops.Result) { fmt.Print(".") }
	if m.ToURL == "" {
		_, err = from.Realign(context.Background(), progress)
		return err
	}
	to, err := operator(m.To, m.ToURL)
	if err != nil {
		return err
	}
	_, err = hasty(from).Move(context.Background(), to, progress)
	return err
}

// run runs such a process to its end, or kills it after some batches. It reports whether it was
// killed.
func (m mover) run(t *testing.T, batches int) bool {
	t.Helper()
	text, err := json.Marshal(m)
	require.NoError(t, err)
	process := exec.CommandContext(testwait.Context(t), os.Args[0])
	process.Env = append(os.Environ(), moverVariable+"="+string(text))
	process.Stderr = os.Stderr
	progress, err := process.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, process.Start())
	if batches == 0 {
		_, err = io.Copy(io.Discard, progress)
		require.NoError(t, err)
		require.NoError(t, process.Wait())
		return false
	}
	// After it has moved everything, there is nothing to read.
	_, _ = io.ReadFull(progress, make([]byte, batches))
	time.Sleep(rand.N(20 * time.Millisecond)) // somewhere in a batch
	_ = process.Process.Kill()
	return process.Wait() != nil
}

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
