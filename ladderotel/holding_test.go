package ladderotel_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ladderotel"
	"github.com/rabbitladder/ladder/ops"
)

func TestHeldPublishesDifferFromUndelayedOnes(t *testing.T) {
	t.Parallel()
	o := newTelemetry(t, newLadder(t, ladder.Config{}))
	o.Published(t.Context(), ladder.PublishEvent{Level: -1, Attempts: 1, Hops: 1, Held: true})
	o.Published(t.Context(), ladder.PublishEvent{Level: -1, Attempts: 1})
	assert.Equal(t, map[string]float64{
		"messaging.client.sent.messages{ladder.held=true,ladder.level=-1}": 1,
		"messaging.client.sent.messages{ladder.level=-1}":                  1,
		"messaging.client.operation.duration{}":                            2,
	}, o.collect(t).of("messaging.client.sent", "messaging.client.operation"))
	spans := o.spans.GetSpans()
	assert.Contains(t, spans[0].Attributes, attribute.Bool("ladder.held", true))
	assert.NotContains(t, spans[1].Attributes, attribute.Bool("ladder.held", true))
}

func TestInspectionCountsHeldMessages(t *testing.T) {
	t.Parallel()
	exported := func(queues ...ops.HoldingQueue) map[string]float64 {
		o := newTelemetry(t, newLadder(t, ladder.Config{}))
		look := &inspector{ladder: o.ladder, answer: func(context.Context) (*ops.Report, error) {
			return &ops.Report{Levels: []ops.Level{{Ready: new(int64)}}, Holding: queues}, nil
		}}
		inspection, err := ladderotel.RegisterInspection(look, ladderotel.InspectionConfig{MeterProvider: o.provider})
		require.NoError(t, err)
		defer func() { require.NoError(t, inspection.Close()) }()
		return o.collect(t).of("ladder.holding")
	}
	three := ops.HoldingQueue{Messages: new(int64(3))}
	assert.Equal(t, map[string]float64{"ladder.holding.messages{}": 0}, exported())
	assert.Equal(t, map[string]float64{"ladder.holding.messages{}": 6}, exported(three, three))
	assert.Empty(t, exported(three, ops.HoldingQueue{}), "the number is unknown")
}
