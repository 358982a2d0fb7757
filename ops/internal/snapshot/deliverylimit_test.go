package snapshot

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/management"
)

func TestWhichDeliveryLimitsMakeAReadUnsafe(t *testing.T) {
	t.Parallel()
	withLimit := func(limit float64) management.Queue {
		return management.Queue{Type: "quorum", Arguments: management.Definition{"x-delivery-limit": limit}}
	}
	// The results are for a queue without a limit, with a low one, and with a harmless one.
	for version, want := range map[string][]bool{
		"3.13.7": {false, true, false},
		"4.0.5":  {true, true, false},
		"4.3.6":  {true, true, false},
		"":       {true, true, false},
	} {
		s := &Snapshot{Broker: Broker{Version: version}}
		got := []bool{s.UnsafeToRead(management.Queue{Type: "quorum"}), s.UnsafeToRead(withLimit(5)), s.UnsafeToRead(withLimit(100_000))}
		assert.Equal(t, want, got, version)
	}
}
