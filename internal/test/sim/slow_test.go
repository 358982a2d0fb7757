package sim_test

import (
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// This file has what the tests of a distant or slow broker share.

const (
	farRoundTrip = 250 * time.Millisecond
	never        = 24 * time.Hour // as a confirmGap

	orders, mails = "orders", "mails" // destinations on different channels
)

// neighbour is a destination on the same channel as orders.
var neighbour = func() string {
	for i := 0; ; i++ {
		if name := fmt.Sprint("neighbour", i); crc32.ChecksumIEEE([]byte(name))%16 == crc32.ChecksumIEEE([]byte(orders))%16 {
			return name
		}
	}
}()

// A farSite is a publisher with open channels, and a queue for each of the three destinations.
type farSite struct {
	*simulation
	*ladder.Publisher
}

func farAway(t *testing.T, test func(farSite)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := farSite{simulation: newSimulation(t, &scenario{version: newVersion, ladderType: ladder.Quorum}, new(history))}
		s.broker.roundTrip = farRoundTrip
		s = s.withPublisher(ladder.PublisherConfig{})
		defer time.Sleep(stallLimit)
		defer s.disconnect()
		for _, name := range []string{orders, mails, neighbour} {
			require.NoError(t, s.PublishBatch(t.Context(), s.numbered(name, 1, 0))) // it is parked
			key, err := s.ladder.BindingKey(name)
			require.NoError(t, err)
			s.broker.update(func() {
				s.broker.declareQueue(name, nil)
				delivery := s.broker.exchanges[s.ladder.DeliveryExchange()]
				delivery.bindings = append(delivery.bindings, binding{destination: name, key: key, toQueue: true})
			})
		}
		test(s)
	})
}

// numbered returns n messages whose bodies count from 0, and have at least the given size.
func (s farSite) numbered(destination string, n, size int) []ladder.Message {
	s.mu.Lock()
	defer s.mu.Unlock()
	messages := make([]ladder.Message, n)
	for i := range messages {
		body := fmt.Sprintf("%0*d", size, i)
		s.checker.publishing(plannedMessage{name: body})
		messages[i] = ladder.Message{Destination: destination, Publishing: amqp.Publishing{Body: []byte(body)}}
	}
	return messages
}

// stored returns the numbers of the messages in a queue.
func (s farSite) stored(queue string) (numbers []int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range s.broker.queues[queue].ready {
		n, _ := strconv.Atoi(m.body)
		numbers = append(numbers, n)
	}
	return numbers
}

// requireInOrder checks that a queue has the first messages of a batch, each once, and counts them.
func (s farSite) requireInOrder(queue string) int {
	s.t.Helper()
	numbers := s.stored(queue)
	for i, n := range numbers {
		require.Equal(s.t, i, n)
	}
	return len(numbers)
}

// widen sends enough quick messages to open the whole window of a destination, and drops them.
func (s farSite) widen(destinations ...string) {
	usual := s.broker.roundTrip
	s.broker.update(func() { s.broker.roundTrip = time.Millisecond })
	defer s.broker.update(func() { s.broker.roundTrip = usual })
	var messages []ladder.Message
	for _, name := range destinations {
		messages = append(messages, s.numbered(name, 250, 0)...)
	}
	require.NoError(s.t, s.PublishBatch(s.t.Context(), messages))
	for _, name := range destinations {
		s.broker.update(func() { s.broker.queues[name].ready = nil })
	}
}

// withPublisher returns the site with a publisher on another connection, which the caller closes.
func (s farSite) withPublisher(config ladder.PublisherConfig) farSite {
	config.Connection = s.connect(&client{name: "publisher"})
	p, err := ladder.NewPublisher(s.ladder, config)
	require.NoError(s.t, err)
	return farSite{s.simulation, p}
}

func (s farSite) disconnect() { assert.NoError(s.t, s.Close(s.t.Context())) }

func (s farSite) slowDownOrders(gap time.Duration) {
	s.broker.update(func() { s.broker.queues[orders].confirmGap = gap })
}

// sendWithin returns an error, or nil, for each message.
func (s farSite) sendWithin(limit time.Duration, messages []ladder.Message, options ...ladder.PublishOption) []error {
	ctx, cancel := context.WithTimeout(s.t.Context(), limit)
	defer cancel()
	return send(ctx, s.Publisher, messages, options...)
}

func failures(errs []error) []error {
	return slices.DeleteFunc(errs, func(err error) bool { return err == nil })
}
