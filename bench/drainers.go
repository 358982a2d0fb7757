package main

import (
	"context"
	"errors"
	"maps"
	"sync"

	"github.com/ThreeDotsLabs/watermill"
	watermillamqp "github.com/ThreeDotsLabs/watermill-amqp/v3/pkg/amqp"
	"github.com/ThreeDotsLabs/watermill/message"
	amqp "github.com/rabbitmq/amqp091-go"
	wagslane "github.com/wagslane/go-rabbitmq"

	"github.com/rabbitladder/ladder"
)

// drainBare receives and acknowledges messages in a loop.
func drainBare(ctx context.Context, b backlog, handled func()) error {
	return with(b.url, func(ch *amqp.Channel) error {
		if err := ch.Qos(b.prefetch, 0, false); err != nil {
			return err
		}
		deliveries, err := ch.ConsumeWithContext(ctx, b.queue, "", false, false, false, false, nil)
		if err != nil {
			return err
		}
		for d := range deliveries {
			handled()
			if err := d.Ack(false); err != nil {
				return err
			}
		}
		return nil
	})
}

func drainConsumer(ctx context.Context, b backlog, handled func()) error {
	c, err := ladder.NewConsumer(b.ladder, ladder.ConsumerConfig{
		Connection: &ladder.Connection{URLs: []string{b.url}}, Queue: b.queue, Prefetch: b.prefetch, Concurrency: b.handlers,
	})
	if err != nil {
		return err
	}
	return c.Run(ctx, func(context.Context, *ladder.Delivery) error { handled(); return nil })
}

func drainWagslane(ctx context.Context, b backlog, handled func()) (err error) {
	conn, err := wagslane.NewConn(b.url, wagslane.WithConnectionOptionsLogger(silentLogger{}))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	c, err := wagslane.NewConsumer(conn, b.queue, wagslane.WithConsumerOptionsQueueNoDeclare, wagslane.WithConsumerOptionsLogger(silentLogger{}),
		wagslane.WithConsumerOptionsQOSPrefetch(b.prefetch), wagslane.WithConsumerOptionsConcurrency(b.handlers))
	if err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, c.Close)
	defer stop()
	return c.Run(func(wagslane.Delivery) wagslane.Action { handled(); return wagslane.Ack })
}

// silentLogger keeps wagslane/go-rabbitmq from logging the end of each goroutine.
type silentLogger struct{}

func (silentLogger) Fatalf(string, ...any) {}
func (silentLogger) Errorf(string, ...any) {}
func (silentLogger) Warnf(string, ...any)  {}
func (silentLogger) Infof(string, ...any)  {}
func (silentLogger) Debugf(string, ...any) {}

// drainWatermill has a subscription for each handler. The handlers start when all have subscribed,
// so that subscribing is not measured.
func drainWatermill(ctx context.Context, b backlog, handled func()) (err error) {
	config := watermillamqp.NewDurableQueueConfig(b.url)
	config.Marshaler, config.Queue.Arguments = stringHeaders{}, backlogArguments()
	config.Consume.Qos.PrefetchCount = (b.prefetch + b.handlers - 1) / b.handlers
	subscriber, err := watermillamqp.NewSubscriber(config, watermill.NopLogger{})
	if err != nil {
		return err
	}
	var handlers sync.WaitGroup
	defer handlers.Wait()
	defer func() { err = errors.Join(err, subscriber.Close()) }()
	subscriptions := make([]<-chan *message.Message, b.handlers)
	for i := range subscriptions {
		// Close ends the subscriptions. A context that can end would cost a lock for each message.
		if subscriptions[i], err = subscriber.Subscribe(context.WithoutCancel(ctx), b.queue); err != nil {
			return err
		}
	}
	for _, messages := range subscriptions {
		handlers.Go(func() {
			for m := range messages {
				handled()
				m.Ack()
			}
		})
	}
	<-ctx.Done()
	return nil
}

// stringHeaders drops headers that are not strings, because watermill-amqp rejects their messages.
type stringHeaders struct{ watermillamqp.DefaultMarshaler }

func (s stringHeaders) Unmarshal(d amqp.Delivery) (*message.Message, error) {
	maps.DeleteFunc(d.Headers, func(_ string, value any) bool { _, ok := value.(string); return !ok })
	return s.DefaultMarshaler.Unmarshal(d)
}
