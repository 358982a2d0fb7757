package ledger

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

const clusterSize = 3

// rollingScenario has a consumer with keys and retries, and no fault but the rolling restart.
func rollingScenario(seed uint64) *scenario {
	with, without := featureSet{keyed: true, delays: true, flaky: true}, featureSet{}
	for f := range percentages {
		without[f] = !with[f]
	}
	s := newScenario(seed, with, without)
	s.has[rollingRestart] = true
	return s
}

// roll restarts one node after another, while the runs keep publishing.
func (b *sharedBroker) roll(ctx context.Context, runs []*run) error {
	var publishing sync.WaitGroup
	defer publishing.Wait()
	done := make(chan struct{})
	defer close(done)
	for _, r := range runs {
		publishing.Go(func() { r.repeatMessages(ctx, done) })
		publishing.Go(func() { r.sendToExchange(ctx, done) })
	}
	time.Sleep(horizon) // until messages are in all levels, and some are due
	for i, node := range b.nodes {
		if err := duringFault(runs, fmt.Sprint("node ", i+1, " restarts"), func() error { return drainAndRestart(ctx, node) }); err != nil {
			return err
		}
	}
	return nil
}

// drainAndRestart takes the steps of RabbitMQ's guide to upgrades.
func drainAndRestart(ctx context.Context, node *brokertest.Broker) error {
	ctx, cancel := context.WithTimeout(ctx, 2*maxWait)
	defer cancel()
	if _, err := node.Shell(ctx, "rabbitmq-upgrade await_online_quorum_plus_one && rabbitmq-upgrade drain"); err != nil {
		return err
	}
	if err := node.Stop(ctx); err != nil {
		return err
	}
	if err := node.Start(ctx); err != nil {
		return err
	}
	return node.WaitForNodes(ctx, clusterSize)
}

// repeatMessages publishes the scenario's messages again and again, with new IDs.
func (r *run) repeatMessages(ctx context.Context, done <-chan struct{}) {
	repeatUntil(done, func(i int) {
		m := r.messages[i%len(r.messages)]
		m.id = fmt.Sprintf("r%04d", i)
		r.account.update(func(a *account) { a.records[m.id], a.repeated = &record{message: m}, append(a.repeated, m) })
		r.publish(ctx, m)
	})
}

// sendToExchange publishes delayed messages for an exchange, to which the bystander is bound.
func (r *run) sendToExchange(ctx context.Context, done <-chan struct{}) {
	config := ladder.PublisherConfig{Connection: r.connection("exchange publisher", r.url), Exchange: topicExchange}
	p, err := ladder.NewPublisher(r.operator.Load().Ladder(), config)
	if err != nil {
		r.violate(stepFailed, "%v", err)
		return
	}
	random := r.random(rollingRestart)
	repeatUntil(done, func(int) { r.send(ctx, p, bystanderName, upTo(random, horizon), 2) })
	_ = r.try(ctx, "closing the exchange's publisher", p.Close)
}

// repeatUntil calls do up to 25 times a second.
func repeatUntil(done <-chan struct{}, do func(i int)) {
	for i, tick := 0, time.Tick(40*time.Millisecond); ; i++ {
		select {
		case <-done:
			return
		case <-tick:
			do(i)
		}
	}
}
