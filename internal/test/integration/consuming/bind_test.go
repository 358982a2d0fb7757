package consuming_test

import (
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

// This test also fails if package sparechannel cannot reach the connection of a channel.
func TestUnbindKeepsTheChannelOfARestrictedUser(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	l, url, ctx := twoLevels(t), brokertest.VHost(t), fixture.Unhurried(t)
	fixture.DeclareBound(t, fixture.Declare(t, l, url), l, "mailer")
	ch := fixture.OpenChannel(t, fixture.AsUser(t, url, "^$", "^mailer$", `^mailer$|\.delivery$`))
	require.NoError(t, l.Bind(ctx, ch, "mailer", "news", "sport", "weather"))
	require.NoError(t, l.Unbind(ctx, ch, "mailer", "sport", "weather"))
	require.False(t, ch.IsClosed())

	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
	sendThroughALevel(t, l, p, "weather", 1)
	fixture.WaitForCount(t, url, l.ParkingQueue(), 1)
	sendThroughALevel(t, l, p, "news", 1)
	assert.Equal(t, "news", l.ParseDelivery(take(t, ch, "mailer")).Destination)
}

func TestBindAndUnbindWithoutASecondChannel(t *testing.T) {
	t.Parallel()
	l, url, ctx := twoLevels(t), brokertest.VHost(t), fixture.Unhurried(t)
	fixture.DeclareBound(t, fixture.Declare(t, l, url), l, "mailer")
	onlyChannel := func(url string) *amqp.Channel {
		conn, err := amqp.DialConfig(url, amqp.Config{ChannelMax: 1})
		require.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		return fixture.ChannelOn(t, conn)
	}
	ch := onlyChannel(url)
	require.NoError(t, l.Unbind(ctx, ch, subscribe(t, l, ch, "news"), "news"))
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
	sendThroughALevel(t, l, p, "news", 1)
	take(t, ch, l.ParkingQueue())

	require.NoError(t, l.Bind(ctx, ch, "mailer", "news"))
	sendThroughALevel(t, l, p, "news", 1)
	take(t, ch, "mailer")

	ch = onlyChannel(fixture.AsUser(t, url, "^$", "^mailer$", `\.delivery$`))
	require.ErrorIs(t, l.Unbind(ctx, ch, "mailer", "news"), ladder.ErrAccessRefused, "the caller must learn that its channel is closed")
}

// To AMQP, the empty name means the queue that was last declared on the channel.
func TestUnbindTheLastDeclaredQueue(t *testing.T) {
	t.Parallel()
	l, url, ctx := twoLevels(t), brokertest.VHost(t), fixture.Unhurried(t)
	ch := fixture.Declare(t, l, url)
	fixture.DeclareBound(t, ch, l, "mailer")
	require.NoError(t, l.Bind(ctx, ch, "", "news"))
	require.NoError(t, l.Unbind(ctx, ch, "", "news"))
	sendThroughALevel(t, l, fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)}), "news", 1)
	take(t, ch, l.ParkingQueue())
}

// Whichever calls have bound a queue, each message arrives once, and none after an Unbind.
func TestNoOrderOfCallsDoublesAMessage(t *testing.T) {
	t.Parallel()
	l, url, ctx := twoLevels(t), brokertest.VHost(t), fixture.Unhurried(t)
	ch := fixture.Declare(t, l, url)
	o, err := ops.New(ops.Config{Ladder: l, Connection: fixture.Patient(url)})
	require.NoError(t, err)
	defer o.Close()
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
	calls := map[string]func(queue string) error{
		"ladder":    func(queue string) error { return l.Bind(ctx, ch, queue, queue) },
		"temporary": func(queue string) error { return l.BindTemporary(ctx, ch, queue, queue) },
		"operator":  func(queue string) error { return o.Bind(ctx, queue, queue) },
	}
	var queues []string
	for kind, arguments := range map[string]amqp.Table{"permanent": nil, "short-lived": expiringIn(anHour)} {
		for first := range calls {
			for second := range calls {
				if first == second {
					continue
				}
				queue := kind + "." + first + "." + second
				_, err := ch.QueueDeclare(queue, true, false, false, false, arguments)
				require.NoError(t, err)
				require.NoError(t, calls[first](queue), queue)
				require.NoError(t, calls[second](queue), queue)
				queues = append(queues, queue)
			}
		}
	}
	send := func() {
		for _, queue := range queues {
			require.NoError(t, p.PublishDelayed(ctx, queue, l.Config().Unit, amqp.Publishing{}, fixture.Internals.WholeDelay()))
			require.NoError(t, p.Publish(ctx, queue, amqp.Publishing{}))
		}
	}
	send()
	for _, queue := range queues {
		fixture.WaitForCount(t, url, queue, 2)
		require.NoError(t, l.Unbind(ctx, ch, queue, queue))
	}
	send()
	fixture.WaitForCount(t, url, l.ParkingQueue(), 2*len(queues))
	for _, queue := range queues {
		assert.Equal(t, 2, fixture.MessagesIn(t, ch, queue), queue)
	}
}

func TestBindingsSurviveAnAutomaticRecovery(t *testing.T) {
	t.Parallel()
	l, url, ctx := twoLevels(t), brokertest.VHost(t), fixture.Unhurried(t)
	fixture.Declare(t, l, url)
	proxy, through := brokertest.Proxied(t, url)
	conn, err := amqp.DialConfig(through, amqp.Config{ChannelMax: 4, Recovery: &amqp.Recovery{
		ReconnectionConfig: &amqp.ReconnectionConfig{MaxRetryCount: 100, RetryInterval: 100 * time.Millisecond},
	}})
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	ch := fixture.ChannelOn(t, conn)
	_, err = ch.QueueDeclare("pod", false, true, true, false, nil)
	require.NoError(t, err)
	for range 8 { // more refusals than there are channels
		require.NoError(t, l.Bind(ctx, ch, "pod", "news"))
	}
	require.NoError(t, l.BindTemporary(ctx, ch, "pod", "news"))
	deliveries, err := ch.Consume("pod", "", true, false, false, false, nil)
	require.NoError(t, err)

	proxy.Cut()
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
	assert.Eventually(t, func() bool {
		sendThroughALevel(t, l, p, "news", 1)
		select {
		case _, open := <-deliveries:
			return open
		case <-time.After(100 * time.Millisecond):
			return false
		}
	}, testwait.Limit, time.Millisecond)
}

// An entry queue that does not lead to the queue would park the retries of a passive consumer.
func TestRefusedBindDeclaresNoEntryQueue(t *testing.T) {
	t.Parallel()
	l, url := twoLevels(t), brokertest.VHost(t)
	fixture.DeclareBound(t, fixture.Declare(t, l, url), l, "mailer")
	ch := fixture.OpenChannel(t, fixture.AsUser(t, url, `^ladder\.`, `^ladder\.`, `^ladder\.`))
	require.ErrorIs(t, l.Bind(fixture.Unhurried(t), ch, "mailer", "news"), ladder.ErrAccessRefused)
	assert.False(t, hasQueue(t, url, l.EntryQueue("mailer")))
}
