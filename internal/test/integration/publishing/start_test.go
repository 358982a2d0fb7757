package publishing_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

// unbindLevels leaves a ladder as an interrupted declaration can: all queues and exchanges exist,
// but the levels have no bindings.
func (s exchangeSite) unbindLevels() {
	s.t.Helper()
	for _, b := range s.ladder.Topology().Bindings[1:] {
		if b.Target == ladder.ToExchange {
			require.NoError(s.t, s.ch.ExchangeUnbind(b.Destination, b.Key, b.Source, false, nil))
		} else {
			require.NoError(s.t, s.ch.QueueUnbind(b.Destination, b.Key, b.Source, nil))
		}
	}
}

// Each publisher closes at once, so its messages can't rely on the renewal in the background.
func TestMessagesArriveAfterAnInterruptedDeclaration(t *testing.T) {
	t.Parallel()
	for name, exchange := range map[string]string{"destination": "", "exchange": "events"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, url := fixture.MustLadder(t, ladder.Config{QueueType: ladder.Quorum, Levels: 6, Unit: 10 * time.Millisecond}), brokertest.VHost(t)
			brokertest.UseLevels(t, url)
			s := newExchangeSite(t, l, url)
			s.declareTopic("events")
			fixture.DeclareBound(t, s.ch, l, "work", "work")
			require.NoError(t, s.ch.QueueBind("work", "work", "events", false, nil))
			got, sent := s.collect("work"), 0
			for _, size := range []int{1, 3, 120} {
				s.unbindLevels()
				p := s.publisher(exchange)
				s.delay(p, "work", size)
				fixture.ClosePublisher(t, p)
				sent += size
				fixture.RequireOnTime(t, got.WaitFor(t, sent))
			}
			assert.Zero(t, s.parked())
		})
	}
}
