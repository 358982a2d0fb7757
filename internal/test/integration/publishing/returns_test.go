package publishing_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func TestMessagesWithOneIDSurviveARouteThatComesAndGoes(t *testing.T) {
	t.Parallel()
	l, url := fixture.MustLadder(t, ladder.Config{Name: "flapping", Levels: 1}), brokertest.VHost(t)
	ch := fixture.Declare(t, l, url)
	fixture.DeclareBound(t, ch, l, "work", "work")
	_, err := ch.QueueDelete(l.ParkingQueue(), false, false, false)
	require.NoError(t, err)
	got := fixture.Collect(t, fixture.OpenChannel(t, url), l, "work")
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url), Passive: true})

	const flaps = 30
	ctx := fixture.Unhurried(t)
	flapping, flapped := context.WithCancel(ctx)
	var operator sync.WaitGroup
	defer operator.Wait()
	operator.Go(func() {
		defer flapped()
		key, _ := l.BindingKey("work")
		for range flaps {
			assert.NoError(t, ch.QueueUnbind("work", key, l.DeliveryExchange(), nil))
			assert.NoError(t, ch.QueueBind("work", key, l.DeliveryExchange(), false, nil))
		}
	})

	results := map[string]error{} // by body
	for len(results) == 0 || flapping.Err() == nil {
		batch := make([]ladder.Message, 200)
		for i := range batch {
			body := fmt.Sprint("event ", len(results))
			results[body] = nil
			batch[i].Destination = "work"
			batch[i].Publishing.MessageId = "order-1"
			batch[i].Publishing.Body = []byte(body)
		}
		if err := p.PublishBatch(ctx, batch); err != nil {
			var failed *ladder.BatchError
			require.ErrorAs(t, err, &failed)
			for _, f := range failed.Failed {
				require.ErrorIs(t, f.Err, ladder.ErrUnroutable)
				results[string(batch[f.Index].Publishing.Body)] = f.Err
			}
		}
	}

	last := amqp.Publishing{MessageId: "last"}
	require.NoError(t, p.Publish(ctx, "work", last))
	require.Eventually(t, func() bool {
		list := got.List()
		return len(list) > 0 && list[len(list)-1].MessageId == last.MessageId
	}, testwait.Limit, 20*time.Millisecond)
	arrived := map[string]bool{}
	for _, a := range got.List() {
		arrived[string(a.Body)] = true
	}
	for body, err := range results {
		if arrived[body] {
			require.False(t, ladder.SafeToRetry(err), "%s has arrived", body)
		} else {
			require.Error(t, err, brokertest.LostOrEarly+"%s has not arrived", body)
		}
	}
}
