package broker

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// MergeTopologies repeats how a ladder joins the parts of its topology. A new kind of object must
// be in both.
func TestMergeTopologiesAgreesWithTopology(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 3})
	require.NoError(t, err)
	rest, parking := l.Topology(), l.Parking()
	for field, objects := range reflect.ValueOf(&rest).Elem().Fields() {
		objects.Set(objects.Slice(reflect.ValueOf(parking).FieldByName(field.Name).Len(), objects.Len()))
	}
	assert.Equal(t, l.Topology(), MergeTopologies(parking, rest))
}

func TestEachFormatGetsOneParkingQueue(t *testing.T) {
	t.Parallel()
	for format, parks := range map[ladder.Format]bool{ladder.FormatLadder: true, ladder.FormatNServiceBusV2: false, ladder.FormatCelery: false} {
		l, err := ladder.New(ladder.Config{Format: format})
		require.NoError(t, err)
		assert.Equal(t, parks, FormatOf(l).Parks, format)
		assert.Equal(t, parks, hasParking(l, l.Topology()), format)
		assert.ElementsMatch(t, append(LevelsOf(l), l.ParkingQueue()), QueueNames(TopologyWithParking(l)), format)
	}
}
