package main

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

func TestStoppedQueueInReportsAndRemoval(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	do := func(code int, arguments ...string) string {
		t.Helper()
		r := command(t, slices.Concat(flags, arguments)...)
		require.Equal(t, code, r.code, r.out+r.err)
		return strings.Join(strings.Fields(r.out+r.err), " ")
	}
	l := fixture.MustLadder(t, ladder.Config{Levels: 5, Unit: 100 * time.Millisecond})
	do(0, "declare")
	fixture.FillStopped(t, l, address, 0)
	assert.NotContains(t, do(0, "status")+do(0, "inspect")+do(0, "clean"), "stopped")
	fixture.WaitForCount(t, address, l.StoppedQueue(), 0)

	fixture.FillStopped(t, l, address, 2)
	for _, name := range []string{"status", "inspect", "verify"} {
		assert.Regexp(t, "NOTE: .*2 stopped messages.* stopped list.* stopped replay", do(0, name))
	}
	do(0, "verify", "--no-warnings")
	assert.Regexp(t, `"delayed": 0,.*"stopped": 2, "notes": .*stopped replay`, do(0, "status", "-o", "json"))
	assert.Equal(t, 1, strings.Count(do(0, "alerts")+do(0, "dashboard"), ".stopped"), "only LadderStoppedNotEmpty counts them")

	withoutAPI, err := ops.New(ops.Config{Ladder: l, Connection: fixture.Patient(address)})
	require.NoError(t, err)
	t.Cleanup(withoutAPI.Close)
	summary, err := fetchRemovalSummary(t.Context(), withoutAPI)
	require.NoError(t, err)
	assert.Contains(t, summary, "0 are parked, 2 are stopped")

	// The ladder does not count as gone while its stopped messages remain.
	require.NoError(t, l.Remove(t.Context(), channel(t, address), ladder.Force()))
	assert.Contains(t, do(1, "--name", "new", "migrate", "--from-name", "ladder", "--switched", "--yes"), "Nothing was moved")
	assert.Contains(t, do(1, "remove", "--yes"), "2 in "+l.StoppedQueue())
	do(0, "remove", "--force", "--yes")
	assert.Contains(t, do(1, "remove", "--force", "--yes"), ops.LadderMissing)
}
