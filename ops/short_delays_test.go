package ops

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

func TestShortDelays(t *testing.T) {
	t.Parallel()
	type state = snapshot.Snapshot
	limit := func(most int) func(*state) {
		return func(s *state) { s.Holding.QueueLimit = &snapshot.QueueLimit{Max: most, Used: 36, Needed: 1} }
	}
	flag := func(value string) func(*state) {
		return func(s *state) { s.Broker.FeatureFlags = map[string]string{"rabbitmq_4.4.0": value} }
	}
	for name, c := range map[string]struct {
		config ladder.Config
		change func(*state)
		path   Path
		reason HoldingReason
	}{
		"default":         {ladder.Config{}, func(*state) {}, PathHolding, HoldingAvailable},
		"off":             {ladder.Config{MaxHoldingDelay: -1}, func(*state) {}, PathLevels, HoldingOff},
		"classic":         {ladder.Config{QueueType: ladder.Classic}, func(*state) {}, PathLevels, HoldingOtherKind},
		"older broker":    {ladder.Config{}, func(s *state) { s.Holding.Supported = false }, PathLevels, HoldingOlderBroker},
		"older node":      {ladder.Config{}, flag("unavailable"), PathLevels, HoldingOlderBroker},
		"just upgraded":   {ladder.Config{}, flag("disabled"), PathHolding, HoldingAvailable},
		"room for a test": {ladder.Config{}, limit(37), PathHolding, HoldingAvailable},
		"no room":         {ladder.Config{}, limit(36), PathLevels, HoldingQueueLimit},
		"no bindings":     {ladder.Config{}, func(s *state) { s.UsedAPI = true }, PathLevels, HoldingNotDeclared},
		"no permission":   {ladder.Config{}, func(s *state) { s.Holding.Queues = nil }, "", HoldingUnseen},
	} {
		l, err := ladder.New(c.config)
		require.NoError(t, err)
		s := snapshot.New()
		s.Holding.Supported = true
		s.Holding.Queues = l.HoldingQueues()
		c.change(s)
		got := reportShortDelays(l, s)
		assert.Equal(t, c.path, got.Path, name)
		assert.Equal(t, c.reason, got.Reason, name)
	}
}
