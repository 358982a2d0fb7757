package operating_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// A part is one object or binding of a ladder, and how to remove it.
type part struct {
	code   ops.Code
	object string
	remove func(*amqp.Channel) error
}

func partsOf(l *ladder.Ladder) (all []part) {
	t := l.Topology()
	for _, e := range t.Exchanges {
		all = append(all, part{ops.ExchangeMissing, "exchange " + e.Name, func(ch *amqp.Channel) error { return ch.ExchangeDelete(e.Name, false, false) }})
	}
	for _, q := range t.Queues {
		all = append(all, part{ops.QueueMissing, "queue " + q.Name, func(ch *amqp.Channel) error {
			_, err := ch.QueueDelete(q.Name, false, false, false)
			return err
		}})
	}
	for _, b := range t.Bindings {
		object := fmt.Sprintf("binding of %s %s to exchange %s with key %q", b.Target, b.Destination, b.Source, b.Key)
		all = append(all, part{ops.BindingMissing, object, func(ch *amqp.Channel) error {
			if b.Target == ladder.ToExchange {
				return ch.ExchangeUnbind(b.Destination, b.Key, b.Source, false, nil)
			}
			return ch.QueueUnbind(b.Destination, b.Key, b.Source, nil)
		}})
	}
	return all
}

// kindsOf groups parts that differ only in their level.
func kindsOf(parts []part) map[string][]part {
	level := regexp.MustCompile(`level-\d+| with key.*`)
	kinds := map[string][]part{}
	for _, p := range parts {
		kind := level.ReplaceAllString(p.object, "")
		kinds[kind] = append(kinds[kind], p)
	}
	return kinds
}

// Whichever part is missing, the inspection names it, declaring repairs it, and no confirmed
// message is lost.
func TestFaultAnyOnePartMissing(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.Controlled(t), ladder.Config{Levels: 5, Unit: 20 * time.Millisecond})
	s.healthy()
	arrived := s.collect()
	publisher, err := ladder.NewPublisher(s.ladder, ladder.PublisherConfig{Connection: fixture.ConnectionTo(s.url), Passive: true})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, publisher.Close(context.Background())) })
	confirmed := 0
	for kind, parts := range kindsOf(partsOf(s.ladder)) {
		p := parts[rand.IntN(len(parts))]
		ctx := testwait.Context(t)
		t.Logf("%s, of %d like it", p.object, len(parts))
		s.do(p.remove)
		for i := range 10 {
			// A refused message was not confirmed, so its publisher knows.
			attempt, cancel := context.WithTimeout(ctx, 2*time.Second)
			err := publisher.PublishDelayed(attempt, boundDestination, time.Duration(rand.IntN(32))*20*time.Millisecond, amqp.Publishing{MessageId: fmt.Sprint(kind, i)})
			cancel()
			switch {
			case err == nil:
				confirmed++
			case !errors.Is(err, ladder.ErrTopologyMissing) && !errors.Is(err, ladder.ErrUnroutable):
				require.NoError(t, err, p.object)
			}
		}
		named := false
		for _, f := range s.inspect().Findings {
			named = named || f.Code == p.code && f.Object == p.object
		}
		require.True(t, named, "%s %s was not found", p.code, p.object)
		require.NoError(t, s.operator.Declare(ctx))
		// The destination bindings are deleted with the delivery exchange. A consumer declares them
		// again.
		s.do(func(ch *amqp.Channel) error { return s.ladder.Bind(ctx, ch, boundQueue, boundDestination) })
		require.Eventually(t, func() bool {
			_, err := s.operator.ReplayParked(ctx, nil, nil)
			require.NoError(t, err)
			return arrived.Different() == confirmed
		}, 3*testwait.Limit, 50*time.Millisecond, "after %s was missing", p.object)
	}
	t.Logf("%d messages were confirmed while something was missing", confirmed)
	s.healthy()
}
