package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

// A clusterStarter is like a starter, for clients that know all nodes and can be passive.
type clusterStarter struct {
	name string
	urls []string
	run  func(urls []string, passive bool, ready func()) error
}

// startOnCluster measures starts on a private cluster, where each binding is a replicated write.
// delay is that of each direction for clients that are far away.
func startOnCluster(ctx context.Context, l *lab, delay time.Duration) (_ table, err error) {
	rounds, fleet := pick(l, 1, 5), pick(l, 3, 150)
	ours, err := ladder.New(pick(l, ladder.Config{Unit: 2 * time.Hour, Levels: 4}, ladder.Config{}))
	if err != nil {
		return table{}, err
	}
	nodes, err := brokertest.StartCluster(ctx, pick(l, 1, 3))
	if err != nil {
		return table{}, err
	}
	var proxies []*proxy
	defer func() { //nolint:contextcheck // the nodes must end when ctx has ended, too
		for _, p := range proxies {
			p.close()
		}
		for _, node := range nodes {
			err = errors.Join(err, node.Close())
		}
	}()
	var near, far []string
	for _, node := range nodes {
		p, err := newProxy(ctx, node.AMQPURL(), delay)
		if err != nil {
			return table{}, err
		}
		proxies, near, far = append(proxies, p), append(near, node.AMQPURL()), append(far, p.url)
	}

	consumer := func(urls []string, passive bool, ready func()) error {
		config := ladder.ConsumerConfig{Connection: quietly(urls...), Queue: "start", Passive: passive}
		if !passive {
			config.Destinations = []string{destination}
		}
		return whileConsuming(ctx, ours, []ladder.ConsumerConfig{config}, func([]*ladder.Consumer) error { ready(); return nil })
	}
	if err := consumer(near, false, func() {}); err != nil { // it declares what the others need
		return table{}, err
	}
	one, batch := firstBatches(ctx, ours, 1, 1), firstBatches(ctx, ours, 1, 1000)
	t, err := compareStarts(l, rounds, []clusterStarter{
		{"first confirm", near, one},
		{"first confirm, far", far, one},
		{"consumer is ready", near, consumer},
		{"consumer is ready, far", far, consumer},
		{"first batch of 1,000 delays", near, batch},
		{"first batch of 1,000 delays, far", far, batch},
		{fmt.Sprintf("%d publishers start", fleet), near, firstBatches(ctx, ours, fleet, 1)},
	}, func() error {
		return with(near[0], func(ch *amqp.Channel) error { return ours.Declare(ctx, ch) })
	})
	t.caption = fmt.Sprintf("A cluster of %d, the ladder exists, median of %d", len(nodes), rounds)
	return t, err
}

// compareStarts compares each starter with its passive form, and with one whole declaration.
func compareStarts(l *lab, rounds int, starters []clusterStarter, declare func() error) (table, error) {
	const declaration, passive = "Declare", ", passive"
	variants := []starter{{name: declaration, run: func(_ string, ready func()) error {
		defer ready()
		return declare()
	}}}
	for _, s := range starters {
		variants = append(variants,
			starter{name: s.name + passive, run: func(_ string, ready func()) error { return s.run(s.urls, true, ready) }},
			starter{name: s.name, run: func(_ string, ready func()) error { return s.run(s.urls, false, ready) }})
	}
	var measured runs
	if err := interleaved(rounds, variants, func(s starter) error {
		took, err := s.timed("", func() {})
		measured.add(s.name, milliseconds(took))
		l.say("%-42s %6.0f ms on the cluster", s.name, milliseconds(took))
		return err
	}); err != nil {
		return table{}, err
	}
	row := func(name string) []string {
		low, high := measured.spread(name)
		return []string{
			name, number(measured.median(name)), number(low), number(high),
			number(measured.ratio(name, name+passive)), number(measured.ratio(name, declaration)),
		}
	}
	t := table{columns: []string{"", "ms", "lowest", "highest", "to Passive", "to Declare"}, rows: [][]string{row(declaration)}}
	for _, s := range starters {
		t.rows = append(t.rows, row(s.name))
	}
	return t, nil
}

// firstBatches starts publishers with a connection each, which send one batch of random delays. All
// stay connected until the last batch is confirmed, so that their background work counts.
func firstBatches(ctx context.Context, l *ladder.Ladder, publishers, size int) func([]string, bool, func()) error {
	return func(urls []string, passive bool, ready func()) error {
		var confirmed, closed sync.WaitGroup
		confirmed.Add(publishers)
		errs := make([]error, publishers)
		for i := range publishers {
			closed.Go(func() {
				// On a slow disk, a fleet can need longer than the default timeout.
				p, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: quietly(urls...), Passive: passive, Timeout: 5 * time.Minute})
				if err != nil {
					errs[i] = err
					confirmed.Done()
					return
				}
				batch := make([]ladder.Message, size)
				for j := range batch {
					batch[j] = ladder.Message{Destination: destination, Delay: time.Hour + rand.N(23*time.Hour)}
				}
				err = p.PublishBatch(ctx, batch)
				confirmed.Done()
				confirmed.Wait()
				errs[i] = errors.Join(err, p.Close(context.WithoutCancel(ctx)))
			})
		}
		confirmed.Wait()
		ready()
		closed.Wait()
		return errors.Join(errs...)
	}
}
