package compat

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// earliest is the first commit whose data must open. It has another API, and no timers.
const earliest = "db53ccf"

func TestDataOfTheEarliestVersion(t *testing.T) {
	t.Parallel()
	parts := []string{"levels", "classic", "unit", "celery", "nsb"}
	workingTree(t).storedProgram(t) // built first, so that delays do not pass during a build
	s, old, command := newSite(t), treeOf(t, earliest).program(t, "earliest"), workingTree(t).command(t)
	s.succeed(t, old, parts...)
	s.open(t, parts...)

	s.configure(t, map[string]any{"name": "levels", "levels": 12, "layout": "chain", "timeout": "3m"})
	s.succeed(t, command, "declare")
	out, _ := s.run(t, command, "inspect") // its statistics can still count a failed message
	assert.NotContains(t, out, "ERROR")
	assert.Equal(t, 1, strings.Count(out, "NOTE: An early version of ladder declared 13 of the queues"), out)

	assert.Equal(t, "levels.12x1s is removed\n", s.succeed(t, command, "remove", "--yes"))
}

func TestDataOfTheEarliestDefaultLadder(t *testing.T) {
	t.Parallel()
	workingTree(t).storedProgram(t) // built first, so that delays do not pass during a build
	s, command := newSite(t), workingTree(t).command(t)
	s.configure(t, map[string]any{"timeout": "3m"})
	s.succeed(t, treeOf(t, earliest).program(t, "earliest"), "default")

	out, err := s.run(t, command, "migrate", "--from-levels", "20")
	require.ErrorContains(t, err, "exit status 1")
	assert.Contains(t, out, "destination-unbound: destination welcome-default")
	s.succeed(t, command, "declare", "--consumer", "mailer-default=welcome-default")

	// A busy quorum queue can report that it is empty.
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		out, _ := s.run(t, command, "inspect")
		assert.Regexp(c, `in ladder.20x1s: waiting 2, parked 1\n.*\n +1 parked +unbound-default`, out)
		assert.Contains(c, out, "run `ladder migrate --from-levels 20`")
	}, 3*testwait.Limit, time.Second)

	assert.Contains(t, s.succeed(t, command, "migrate", "--from-levels", "20", "--switched", "--yes"), "ladder.20x1s is removed")
	s.open(t, "default")
}
