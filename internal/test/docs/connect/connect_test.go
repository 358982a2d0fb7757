// Package connect tests the code and the statements of docs/connect.md.
package connect

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

func connectionTo(address string) *ladder.Connection {
	// docs: begin
	rabbit := &ladder.Connection{URLs: []string{address}, Name: "shop"}
	// docs: end
	return rabbit
}

func addressOf(user, password, host, vhost string) string {
	// docs: begin
	path := strings.ReplaceAll(url.PathEscape(vhost), "@", "%40")
	address := fmt.Sprintf("amqp://%s@%s/%s", url.UserPassword(user, password), host, path)
	// docs: end
	return address
}

func hostOf(t *testing.T, broker *brokertest.Broker) string {
	t.Helper()
	u, err := url.Parse(broker.AMQPURL())
	require.NoError(t, err)
	return u.Host
}

// A service runs until it has received the delayed message that it sends at its start.
type service struct {
	publisher *ladder.Publisher
	ended     chan error
}

func start(t *testing.T, rabbit *ladder.Connection) service {
	t.Helper()
	l := fixture.MustLadder(t, ladder.Config{Unit: 10 * time.Millisecond, Levels: 1})
	queue := rand.Text()
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	require.NoError(t, err)
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: rabbit, Queue: queue, Destinations: []string{queue}})
	require.NoError(t, err)

	limit := fixture.Unhurried(t)
	ctx, stop := context.WithCancel(limit)
	t.Cleanup(stop)
	send := func(ctx context.Context) error {
		return publisher.PublishDelayed(ctx, queue, l.Horizon(), amqp.Publishing{})
	}
	var handle ladder.Handler = func(context.Context, *ladder.Delivery) error {
		stop()
		return nil
	}
	ended := make(chan error, 1)
	go func() {
		err := ladder.Run(ctx, publisher, ladder.Task(send), consumer.With(handle))
		if err == nil {
			err = limit.Err()
		}
		ended <- err
	}()
	return service{publisher: publisher, ended: ended}
}

func roundTrip(t *testing.T, rabbit *ladder.Connection) error {
	t.Helper()
	return <-start(t, rabbit).ended
}

func TestLoginWithReservedCharacters(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	const password = "p@ss/w#rd%20?:,& ü"
	user := "ann@shop/" + rand.Text()
	vhost := "/team@shop:eu #1%" + rand.Text()
	require.NoError(t, broker.CreateVHost(t.Context(), vhost))
	t.Cleanup(func() { assert.NoError(t, broker.DeleteVHost(context.Background(), vhost)) })
	require.NoError(t, broker.AddUser(t.Context(), user, password, vhost, ".*", ".*", ".*"))
	t.Cleanup(func() { assert.NoError(t, broker.DeleteUser(context.Background(), user)) })
	host := hostOf(t, broker)

	require.NoError(t, roundTrip(t, connectionTo(addressOf(user, password, host, vhost))))
	require.ErrorIs(t, roundTrip(t, connectionTo(addressOf(user, "wrong", host, vhost))), ladder.ErrAccessRefused)
	require.ErrorIs(t, roundTrip(t, connectionTo(addressOf(user, password, host, "missing"))), ladder.ErrAccessRefused)
}
