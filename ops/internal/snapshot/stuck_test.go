package snapshot

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
)

func TestABacklogThatDrainsIsNotStuck(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 1})
	require.NoError(t, err)
	for last, stuck := range map[int64]int64{10_000: 0, 50_000: 50_000} {
		s := New()
		s.Queue[l.Level(0)] = management.Queue{DeadLettering: &last}
		s.classifySamples(l.Level(0), []deadLetterSample{{count: 50_000, queueLength: 50_000}, {count: 49_000, queueLength: 49_000}, {count: last, queueLength: last}})
		judged, _ := s.JudgeDeadLetters(l, PossibleCause)
		assert.Equal(t, stuck, judged[l.Level(0)])
		assert.Empty(t, s.DeadLetters.Stuck, "judging changes no snapshot")
	}
}
