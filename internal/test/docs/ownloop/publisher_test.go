package ownloop

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func newPublisher(url string) (*ladder.Publisher, error) {
	l, err := ladder.New(ladder.Config{})
	if err != nil {
		return nil, err
	}
	rabbit := &ladder.Connection{URLs: []string{url}}
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	return publisher, err
}

func TestThePublisherDeclaresTheLadderAndPublishes(t *testing.T) {
	t.Parallel()
	publisher, err := newPublisher(brokertest.VHost(t))
	require.NoError(t, err)
	ctx := testwait.Context(t)
	require.NoError(t, publisher.PublishDelayed(ctx, "invoice", time.Hour, amqp.Publishing{}))
	require.NoError(t, publisher.Close(ctx))
}

// BenchmarkNewPublisher compares a new publisher for each message with one for all messages. They
// take turns, and wait for each confirm.
func BenchmarkNewPublisher(b *testing.B) {
	url, ctx := brokertest.VHost(b), b.Context()
	publish := func(p *ladder.Publisher) {
		require.NoError(b, p.PublishDelayed(ctx, "invoice", time.Hour, amqp.Publishing{}))
	}
	shared, err := newPublisher(url)
	require.NoError(b, err)
	defer func() { require.NoError(b, shared.Close(context.WithoutCancel(ctx))) }()
	publish(shared)
	var withShared, withNew time.Duration
	for b.Loop() {
		start := time.Now()
		publish(shared)
		withShared += time.Since(start)

		start = time.Now()
		single, err := newPublisher(url)
		require.NoError(b, err)
		publish(single)
		require.NoError(b, single.Close(ctx))
		withNew += time.Since(start)
	}
	b.ReportMetric(float64(withNew)/float64(withShared), "new/shared")
}
