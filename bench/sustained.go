package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// A load says how to measure the rate that a system sustains.
type load struct {
	// longest is the longest delay, in units of capacityUnit. Delays are uniform from 1 to longest.
	longest        int64
	onTheirWay     int
	warmUp, window time.Duration
	// leastWarmUp is the shortest warm-up. The first messages are all sent at once, so until the
	// last of them is due, more can arrive than the system could sustain.
	leastWarmUp time.Duration
}

// A meter keeps a constant number of messages on their way, and measures the rate of their
// arrivals. It is safe for concurrent use.
type meter struct {
	load   load
	start  time.Time
	places chan struct{} // has an element for each message on its way
	enough chan struct{} // closed at the end of the window

	mu                      sync.Mutex
	random                  *rand.Rand
	from, to                time.Time // the part of the window that has passed
	arrived, early, counted int
}

func newMeter(load load) *meter {
	return &meter{
		load:   load,
		start:  time.Now(),
		places: make(chan struct{}, load.onTheirWay),
		enough: make(chan struct{}),
		random: rand.New(rand.NewPCG(3, 4)), // all systems get the same delays
	}
}

// next waits until another message may be sent, and returns its delay. It returns false when the
// window or ctx has ended.
func (m *meter) next(ctx context.Context) (delay time.Duration, more bool) {
	select {
	case m.places <- struct{}{}:
	case <-m.enough:
		return 0, false
	case <-ctx.Done():
		return 0, false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return time.Duration(1+m.random.Int64N(m.load.longest)) * capacityUnit, true
}

// arrive records the arrival of a stamped message. It returns false once the window has ended.
func (m *meter) arrive(body []byte, at time.Time) (more bool) {
	select {
	case <-m.places:
	default: // a duplicate has taken the place
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.arrived++
	if due, _ := unstamp(body); at.Before(due) {
		m.early++
	}
	elapsed := at.Sub(m.start)
	switch {
	case m.to.Sub(m.from) >= m.load.window:
		return false
	case !m.from.IsZero():
		m.counted++
		m.to = at
	case m.arrived >= m.load.onTheirWay && elapsed > m.load.leastWarmUp, elapsed > m.load.warmUp:
		m.from, m.to = at, at
	}
	if m.to.Sub(m.from) < m.load.window {
		return true
	}
	close(m.enough)
	return false
}

// rate returns the arrivals per second in the window.
func (m *meter) rate() float64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return float64(m.counted) / m.to.Sub(m.from).Seconds()
}

// checkNoneEarly returns an error if a message has arrived before it was due.
func (m *meter) checkNoneEarly() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.early > 0 {
		return fmt.Errorf("%d of %d messages were early", m.early, m.arrived)
	}
	return nil
}

// sustained declares a system, keeps a constant number of messages on their way through it, and
// returns the rate of arrivals. Then it removes the system.
func sustained(ctx context.Context, load load, url string, of *system) (perSecond float64, err error) {
	if err := with(url, of.declare); err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, with(url, of.remove)) }()
	conn, ch, err := dial(url)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	arriving, err := openSinks(url, of.receivers())
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, arriving.close()) }()

	m := newMeter(load)
	err = together(ctx,
		func(ctx context.Context) error {
			return stream(ctx, ch, window, func() (letter, bool, error) {
				delay, more := m.next(ctx)
				if !more {
					return letter{}, false, context.Cause(ctx)
				}
				exchange, key, err := of.route(delay)
				next := letter{exchange: exchange, key: key, mandatory: of.mandatory, publishing: of.message(delay, 0)}
				if of.keyAsCC {
					next.key, next.publishing.Headers = destination, amqp.Table{"CC": []any{key}}
				}
				return next, true, err
			})
		},
		func(ctx context.Context) error { return arriving.take(ctx, m.arrive) })
	if err == nil && of.ours {
		err = m.checkNoneEarly()
	}
	return m.rate(), err
}
