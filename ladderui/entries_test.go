package ladderui_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/patience"
	"github.com/rabbitladder/ladder/ops"
)

func TestFaultPageNamesAFullQueue(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	require.NoError(t, s.operator.Declare(patience.Context(t), ops.ConsumerObjects{
		Queue: "orders", Destinations: []string{"order"},
		Arguments: map[string]any{"x-queue-type": "classic", "x-max-length": int64(1), "x-overflow": "reject-publish"},
	}))
	page := s.open("", true)
	s.publish("order", "a", "b", "c")
	page.sees("Queue orders does not take its messages: 2 waiting in front of it since 20") // by the script
	s.open("findings", false).sees("queue orders", "It is full", "rabbitmqctl eval")
}
