package compat

import (
	"fmt"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

// beforeExchanges is the last release that cannot delay a message to an exchange.
const beforeExchanges = "9874131"

// If a retry kept the ladder's key in CC, it would reach all subscribers of the exchange again.
func TestDataForAnExchangeIsRetriedByAnEarlierRelease(t *testing.T) {
	t.Parallel()
	s := site{url: brokertest.VHost(t)}
	program := treeOf(t, beforeExchanges).program(t, "service")
	l := fixture.MustLadder(t, ladder.Config{Levels: 4})
	ch := fixture.Declare(t, l, s.url)
	for _, queue := range []string{"mailer", "other"} {
		fixture.DeclareBound(t, ch, l, queue)
		require.NoError(t, ch.QueueBind(queue, "#", "amq.topic", false, nil))
	}
	old := s.start(t, program)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(s.url), Exchange: "amq.topic"})
	keys := []string{"order.created", ""}
	var want []string
	for _, key := range keys {
		require.NoError(t, p.PublishDelayed(fixture.Unhurried(t), key, time.Second, amqp.Publishing{Body: []byte("key " + key)}))
		for attempt := 1; attempt <= 3; attempt++ {
			want = append(want, fmt.Sprintf(`mailer: received "key %s" for %s, attempt %d`, key, key, attempt))
		}
	}
	awaitLines(want, old.lines)
	old.stop()
	require.NoError(t, difference(want, old.lines()))
	assert.Equal(t, len(keys), fixture.MessageCount(t, s.url, "other"))
	assert.Zero(t, fixture.MessageCount(t, s.url, l.ParkingQueue()))
}
