package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/rabbitladder/ladder"
)

const (
	// clientsCallers is the number of goroutines that share the Publisher.
	clientsCallers = 256
	// clientsLead is added to the delays of a Publisher. A delay counts from the call, and a message
	// that falls due before it is sent skips the holding queue, which would raise the rate.
	clientsLead = time.Second
)

// The numbers in the bodies tell the measured messages from those that make a Publisher probe.
const (
	warmUpMessage = iota
	measuredMessage
)

// A heldCounter is an Observer that counts the confirmed messages by their route.
type heldCounter struct {
	ladder.NopObserver
	held, notHeld atomic.Int64
}

func (c *heldCounter) Published(_ context.Context, e ladder.PublishEvent) {
	switch {
	case e.Err != nil:
	case e.Held:
		c.held.Add(1)
	default:
		c.notHeld.Add(1)
	}
}

// sustainedByClients is like sustained, for a Publisher and a Consumer with default settings. It
// fails unless all measured messages were held.
func sustainedByClients(ctx context.Context, l *lab, load load) (perSecond float64, err error) {
	ours, err := ladder.New(ladder.Config{})
	if err != nil {
		return 0, err
	}
	// The clients declare these objects themselves. The system only removes them in a safe order.
	objects, err := heldSystem(heldByClientsIs, ours, []string{destination})
	if err != nil {
		return 0, err
	}
	err = l.inVHost(ctx, "clients", func(url string) error {
		perSecond, err = clientsRate(ctx, ours, url, load)
		return errors.Join(err, with(url, objects.remove))
	})
	return perSecond, err
}

func clientsRate(ctx context.Context, l *ladder.Ladder, url string, load load) (perSecond float64, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, 90*time.Second, errors.New("not measured after 90 s"))
	defer cancel()
	config := ladder.ConsumerConfig{Connection: quietly(url), Queue: destination, Destinations: []string{destination}}
	consumer, err := ladder.NewConsumer(l, config)
	if err != nil {
		return 0, err
	}
	counter := new(heldCounter)
	connection := quietly(url)
	connection.Observer = counter
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: connection})
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, publisher.Close(context.WithoutCancel(ctx))) }()

	var current atomic.Pointer[meter] // set before the first measured message is sent
	handle := func(_ context.Context, d *ladder.Delivery) error {
		if _, kind := unstamp(d.Body); kind == measuredMessage {
			current.Load().arrive(d.Body, time.Now())
		}
		return nil
	}
	errMeasured := errors.New("the window has ended")
	measure := func(ctx context.Context) error {
		if err := publishUntilHeld(ctx, publisher, counter); err != nil {
			return err
		}
		select {
		case <-consumer.Ready():
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		counter.notHeld.Store(0)
		m := newMeter(load)
		current.Store(m)
		caller := func(ctx context.Context) error { return publishMetered(ctx, publisher, m) }
		if err := together(ctx, slices.Repeat([]func(context.Context) error{caller}, clientsCallers)...); err != nil {
			return err
		}
		return errMeasured // stops the consumer
	}
	consume := func(ctx context.Context) error { return consumer.Run(ctx, handle) }
	if err := together(ctx, measure, consume); !errors.Is(err, errMeasured) {
		return 0, err
	}
	if n := counter.notHeld.Load(); n > 0 {
		return 0, fmt.Errorf("%d of %d messages were not held", n, n+counter.held.Load())
	}
	m := current.Load()
	return m.rate(), m.checkNoneEarly()
}

// publishUntilHeld sends short delays until the publisher has probed the broker and holds them.
func publishUntilHeld(ctx context.Context, publisher *ladder.Publisher, counter *heldCounter) error {
	for counter.held.Load() == 0 {
		if err := publisher.PublishDelayed(ctx, destination, clientsLead, stamped(time.Time{}, warmUpMessage)); err != nil {
			return fmt.Errorf("waiting for the publisher to hold messages: %w", err)
		}
		time.Sleep(50 * time.Millisecond)
	}
	return nil
}

// publishMetered publishes one message after another, until the meter's window has ended.
func publishMetered(ctx context.Context, publisher *ladder.Publisher, m *meter) error {
	for {
		delay, more := m.next(ctx)
		if !more {
			return context.Cause(ctx)
		}
		delay += clientsLead
		if err := publisher.PublishDelayed(ctx, destination, delay, stamped(time.Now().Add(delay), measuredMessage)); err != nil {
			return err
		}
	}
}
