package main

import (
	"context"

	"github.com/rabbitladder/ladder"
)

// The files of this directory add parts. They must compile with 53fe8101 and each later release.
func init() {
	configs["routes"] = ladder.Config{Name: "routes", Levels: 1, Unit: long}
	configs["failures"] = ladder.Config{Name: "failures", Levels: 1, Unit: long, QueueType: ladder.Classic, Journal: true}
	stores["routes"], stores["failures"] = newRoutes, newFailures
}

// consumeWith runs a consumer of the part's queue until meanwhile returns.
func (p *part) consumeWith(ctx context.Context, config ladder.ConsumerConfig, handle ladder.Handler, meanwhile func()) {
	config.Connection, config.Queue, config.Destinations, config.ShutdownTimeout = p.connection, p.queue, []string{p.destination}, patience
	consumer := must(ladder.NewConsumer(p.ladder, config))
	running, stop := context.WithCancel(ctx)
	ended := make(chan struct{})
	go func() { check(consumer.Run(running, handle)); close(ended) }()
	<-consumer.Ready()
	meanwhile()
	stop()
	<-ended
}
