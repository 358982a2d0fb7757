package consuming_test

import (
	"context"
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

// The consumer reads the slack from x-death, which only a real broker writes. The messages wait in
// two levels, for 48 seconds instead of 42. The consumer's own Slack would allow more.
func TestFaultLongConsumerSeesTheSlack(t *testing.T) {
	t.Parallel()
	const delay, slack = 42 * time.Second, 6 * time.Second
	for name, c := range map[string]struct {
		queueType ladder.QueueType
		exchange  string
	}{
		"quorum":   {queueType: ladder.Quorum},
		"classic":  {queueType: ladder.Classic},
		"exchange": {queueType: ladder.Quorum, exchange: "amq.fanout"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := fixture.MustLadder(t, ladder.Config{Levels: 6, QueueType: c.queueType, Slack: 0.25})
			url := brokertest.VHost(t)
			brokertest.UseLevels(t, url)
			got := make(chan *ladder.Delivery, 1)
			config := ladder.ConsumerConfig{Connection: fixture.Patient(url), Queue: "work", Destinations: []string{"work"}}
			fixture.Start(t, l, config, func(_ context.Context, d *ladder.Delivery) error {
				got <- d
				return nil
			})
			require.NoError(t, fixture.OpenChannel(t, url).QueueBind("work", "", "amq.fanout", false, nil))
			p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url), Exchange: c.exchange})
			require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", delay, amqp.Publishing{}))

			d := fixture.Receive(t, got)
			assert.WithinRange(t, d.FirstDue, d.NotBefore.Add(slack-time.Second), time.Now())
		})
	}
}
