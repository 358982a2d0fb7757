package snapshot

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/management"
)

func TestZerosAreConfirmedUnlessAReadCounts(t *testing.T) {
	t.Parallel()
	withLimit := func(limit float64) management.Queue {
		return management.Queue{Type: "quorum", Arguments: management.Definition{"x-delivery-limit": limit}}
	}
	// The results are for a queue without a limit, with a low one, and with ours.
	for version, want := range map[string][]bool{
		"3.13.7": {false, true, false},
		"4.0.5":  {true, true, false},
		"4.3.6":  {false, false, false},
		"":       {true, true, false},
	} {
		s := &Snapshot{Broker: Broker{Version: version}}
		got := []bool{s.countsRequeues(management.Queue{Type: "quorum"}), s.countsRequeues(withLimit(5)), s.countsRequeues(withLimit(1<<31 - 1))}
		assert.Equal(t, want, got, version)
	}
}
