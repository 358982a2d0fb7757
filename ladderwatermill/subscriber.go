package ladderwatermill

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

// A Subscriber is a message.Subscriber that consumes a queue for each topic.
type Subscriber struct {
	ladder *ladder.Ladder
	group  string
	config ladder.ConsumerConfig

	ctx           context.Context
	cancel        context.CancelFunc
	mu            sync.Mutex // keeps Subscribe from adding a subscription once Close is waiting
	subscriptions sync.WaitGroup
}

// NewSubscriber returns a subscriber. Subscribers of a consumer group share the messages of a
// topic, and each group gets all messages. The queue is named "<topic>_<group>", as with
// watermill-amqp. If group is empty, the queue has the topic's name, which must then not end in
// ".failed".
//
// The configuration is that of [ladder.NewConsumer], with defaults that suit Watermill:
//
//   - Retry: a nacked message is delivered again after 1 s, 2 s, 4 s and so on, then every minute,
//     forever. If you limit the attempts, the message ends up in the failed queue.
//   - Concurrency and Prefetch: one message at a time. With a higher Concurrency a subscription
//     delivers that many messages before the first is acked, and a Router handles them in parallel.
//     If Key is set, Prefetch has the consumer's default, so that messages can wait for a busy key.
//   - ShutdownTimeout: ten seconds. When a subscription ends, running handlers get four fifths of
//     this timeout to finish. Then their contexts end, and unsettled messages go back to the queue.
//
// A RateLimit applies to each topic separately, for all subscribers of the group together. If
// handlers take under a millisecond, a Prefetch of 20 makes a subscription faster.
//
// If Key is set, [ladder.Unavailable] holds back only that customer key, in each topic separately.
// The function finds a message's metadata in the delivery's Headers. Raise Concurrency and add
// middleware.Timeout, or one call that hangs delays all keys.
//
// Queue, Destinations, Bindings and HandlerTimeout must be empty. The topic determines the queue
// and the destination. For a timeout, use middleware.Timeout. An error wraps
// [ladder.ErrInvalidConfig].
func NewSubscriber(l *ladder.Ladder, group string, config ladder.ConsumerConfig) (*Subscriber, error) {
	if config.Queue != "" || config.Destinations != nil || config.HandlerTimeout != 0 {
		return nil, fmt.Errorf("%w: Queue %q, Destinations %q and HandlerTimeout %v must be empty: use the topic and middleware.Timeout",
			ladder.ErrInvalidConfig, config.Queue, config.Destinations, config.HandlerTimeout)
	}
	if len(config.Bindings) > 0 {
		return nil, fmt.Errorf("%w: Bindings must be empty, or the queue of each topic would get the messages of exchange %q: use a ladder.Consumer",
			ladder.ErrInvalidConfig, config.Bindings[0].Exchange)
	}
	config.Concurrency = cmp.Or(config.Concurrency, 1)
	if config.Key == nil {
		config.Prefetch = cmp.Or(config.Prefetch, config.Concurrency)
	}
	config.ShutdownTimeout = cmp.Or(config.ShutdownTimeout, 10*time.Second)
	if config.Retry == nil {
		config.Retry = ladder.ExponentialBackoff{Max: time.Minute, MaxAttempts: -1}
	}
	s := &Subscriber{ladder: l, group: group, config: config}
	if _, err := s.newConsumer("topic"); err != nil {
		return nil, err
	}
	s.config.Retry = handlerDelayPolicy{config.Retry} // wrap only now, because NewConsumer validates a policy by its type
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s, nil
}

func (s *Subscriber) queueName(topic string) (string, error) {
	if s.group != "" {
		return topic + "_" + s.group, nil
	}
	if failing, failed := strings.CutSuffix(topic, ladder.FailedQueue("")); failed {
		return "", fmt.Errorf("%w: topic %q needs a consumer group: without one, its queue would be the failed queue of topic %q", ladder.ErrInvalidConfig, topic, failing)
	}
	return topic, nil
}

func (s *Subscriber) newConsumer(topic string) (*ladder.Consumer, error) {
	queue, err := s.queueName(topic)
	if err != nil {
		return nil, err
	}
	config := s.config
	config.Queue = queue
	if !config.Passive {
		config.Destinations = []string{topic}
	}
	return ladder.NewConsumer(s.ladder, config)
}

// SubscribeInitialize declares and binds the queue of a topic, so that the queue gets all messages
// published afterwards. The method does nothing if the subscriber's configuration sets Passive.
func (s *Subscriber) SubscribeInitialize(topic string) error {
	queue, err := s.queueName(topic)
	if err != nil || s.config.Passive {
		return err
	}
	operator, err := ops.New(ops.Config{Ladder: s.ladder, Connection: s.config.Connection})
	if err != nil {
		return err
	}
	defer operator.Close()
	ctx, cancel := context.WithTimeout(s.ctx, startTimeout)
	defer cancel()
	return operator.Declare(ctx, ops.ConsumerObjects{
		Queue:        queue,
		Arguments:    s.config.QueueArguments,
		FailedQueue:  s.config.FailedQueue,
		Destinations: []string{topic},
	})
}

// startTimeout limits how long subscribing waits for the broker, because Watermill's Router cannot
// be closed during that wait.
const startTimeout = 30 * time.Second

// Subscribe declares, binds and consumes the queue of a topic, and returns a Go channel with the
// queue's messages. Subscribe waits up to 30 seconds for the broker. The channel is closed when ctx
// ends or Close is called.
func (s *Subscriber) Subscribe(ctx context.Context, topic string) (<-chan *message.Message, error) {
	consumer, err := s.newConsumer(topic)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	if s.ctx.Err() != nil {
		s.mu.Unlock()
		return nil, ladder.ErrClosed
	}
	s.subscriptions.Add(1)
	s.mu.Unlock()

	runCtx, stop := context.WithCancel(ctx)
	unregister := context.AfterFunc(s.ctx, stop) //nolint:contextcheck // Close stops it too, not only ctx
	sub := &subscription{out: make(chan *message.Message), runCtx: runCtx, graceExpired: make(chan struct{})}
	context.AfterFunc(runCtx, func() {
		time.AfterFunc(s.config.ShutdownTimeout/5*4, func() { close(sub.graceExpired) })
	})
	ended := make(chan error, 1)
	go func() {
		defer s.subscriptions.Done()
		defer close(sub.out)
		defer unregister()
		defer stop()
		ended <- consumer.Run(runCtx, sub.handle)
	}()
	defer time.AfterFunc(startTimeout, stop).Stop()
	select {
	case <-consumer.Ready():
		return sub.out, nil
	case err := <-ended:
		return sub.out, err
	}
}

// Close ends all subscriptions and closes their channels. It waits for running handlers.
func (s *Subscriber) Close() error {
	s.mu.Lock()
	s.cancel()
	s.mu.Unlock()
	s.subscriptions.Wait()
	return nil
}

// A subscription passes the messages of a queue to Watermill.
type subscription struct {
	out          chan *message.Message
	runCtx       context.Context
	graceExpired chan struct{} // closed when handlers have run out of time to ack or nack during shutdown
}

// handle passes a message to Watermill, and returns nil if the message is acked.
func (s *subscription) handle(ctx context.Context, d *ladder.Delivery) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r := &deliveryState{delivery: d}
	m := r.toMessage(ctx)
	select {
	case s.out <- m:
	case <-s.runCtx.Done():
		return s.runCtx.Err()
	case <-ctx.Done(): // the connection is lost
		return ctx.Err()
	}
	select {
	case <-m.Acked():
	case <-m.Nacked():
	case <-s.graceExpired:
	}
	select { // prefer an ack or nack if the grace period has expired at the same time
	case <-m.Acked():
		return nil
	case <-m.Nacked():
		return r.nackError(m)
	default:
		return s.runCtx.Err()
	}
}
