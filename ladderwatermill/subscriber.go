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

	closing       context.Context
	close         context.CancelFunc
	mu            sync.Mutex // held to close, and to begin a subscription
	subscriptions sync.WaitGroup
}

// NewSubscriber returns a subscriber. Subscribers of a consumer group share the messages of a
// topic, and each group gets all messages. The queue's name is the topic, "_" and the group, as
// with watermill-amqp. Without a group it is the topic, which then must not end in ".failed".
//
// The configuration is that of [ladder.NewConsumer], with defaults that suit Watermill:
//
//   - Retry: a nacked message is delivered again after 1 s, 2 s, 4 s and so on, then every minute,
//     forever. With a limit it ends up in the failed queue.
//   - Concurrency and Prefetch: one message at a time. With a higher Concurrency a subscription
//     delivers that many messages before the first is acked, and a Router handles them in parallel.
//   - ShutdownTimeout: ten seconds. When a subscription ends, handlers can finish: their contexts
//     last for four fifths of that time. Then unsettled messages go back to the queue.
//
// A RateLimit applies to each topic separately, for all subscribers of the group together.
//
// Queue, Destinations and HandlerTimeout must be empty: the first two come from the topic, and
// middleware.Timeout replaces the third. An error wraps [ladder.ErrInvalidConfig].
func NewSubscriber(l *ladder.Ladder, group string, config ladder.ConsumerConfig) (*Subscriber, error) {
	if config.Queue != "" || config.Destinations != nil || config.HandlerTimeout != 0 {
		return nil, fmt.Errorf("%w: Queue %q, Destinations %q and HandlerTimeout %v must be empty: use the topic and middleware.Timeout",
			ladder.ErrInvalidConfig, config.Queue, config.Destinations, config.HandlerTimeout)
	}
	config.Concurrency = cmp.Or(config.Concurrency, 1)
	config.Prefetch = cmp.Or(config.Prefetch, config.Concurrency)
	config.ShutdownTimeout = cmp.Or(config.ShutdownTimeout, 10*time.Second)
	if config.Retry == nil {
		config.Retry = ladder.ExponentialBackoff{Max: time.Minute, MaxAttempts: -1}
	}
	s := &Subscriber{ladder: l, group: group, config: config}
	if _, err := s.consumer("topic"); err != nil {
		return nil, err
	}
	s.config.Retry = retry{config.Retry} // after the check, which depends on the policy's type
	s.closing, s.close = context.WithCancel(context.Background())
	return s, nil
}

// queue returns the name of a topic's queue.
func (s *Subscriber) queue(topic string) (string, error) {
	if s.group != "" {
		return topic + "_" + s.group, nil
	}
	if failing, failed := strings.CutSuffix(topic, ladder.FailedQueue("")); failed {
		return "", fmt.Errorf("%w: topic %q needs a consumer group: without one, its queue would be the failed queue of topic %q", ladder.ErrInvalidConfig, topic, failing)
	}
	return topic, nil
}

func (s *Subscriber) consumer(topic string) (*ladder.Consumer, error) {
	queue, err := s.queue(topic)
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

// SubscribeInitialize declares and binds the queue of a topic. The queue gets all messages
// published after that. It does nothing for a Passive subscriber.
func (s *Subscriber) SubscribeInitialize(topic string) error {
	queue, err := s.queue(topic)
	if err != nil || s.config.Passive {
		return err
	}
	operator, err := ops.New(ops.Config{Ladder: s.ladder, Connection: s.config.Connection})
	if err != nil {
		return err
	}
	defer operator.Close()
	ctx, cancel := context.WithTimeout(s.closing, startTimeout)
	defer cancel()
	return operator.Declare(ctx, ops.ConsumerObjects{
		Queue: queue, Arguments: s.config.QueueArguments, FailedQueue: s.config.FailedQueue, Destinations: []string{topic},
	})
}

// startTimeout limits the wait for the broker, during which a Router cannot be closed.
const startTimeout = 30 * time.Second

// Subscribe declares, binds and consumes the queue of a topic, and returns a channel with its
// messages. It waits up to 30 seconds for the broker. The channel is closed when ctx ends, or by
// Close.
func (s *Subscriber) Subscribe(ctx context.Context, topic string) (<-chan *message.Message, error) {
	consumer, err := s.consumer(topic)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	if s.closing.Err() != nil {
		s.mu.Unlock()
		return nil, ladder.ErrClosed
	}
	s.subscriptions.Add(1)
	s.mu.Unlock()

	running, stop := context.WithCancel(ctx)
	forget := context.AfterFunc(s.closing, stop) //nolint:contextcheck // Close stops it too, not only ctx
	sub := &subscription{out: make(chan *message.Message), running: running, over: make(chan struct{})}
	context.AfterFunc(running, func() {
		time.AfterFunc(s.config.ShutdownTimeout/5*4, func() { close(sub.over) })
	})
	ended := make(chan error, 1)
	go func() {
		defer s.subscriptions.Done()
		defer close(sub.out)
		defer forget()
		defer stop()
		ended <- consumer.Run(running, sub.handle)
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
	s.close()
	s.mu.Unlock()
	s.subscriptions.Wait()
	return nil
}

// A subscription passes the messages of a queue to Watermill.
type subscription struct {
	out     chan *message.Message
	running context.Context
	over    chan struct{} // closed when unsettled messages go back to the queue
}

// handle passes a message to Watermill, and returns nil if it is acked.
func (s *subscription) handle(ctx context.Context, d *ladder.Delivery) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r := &received{delivery: d}
	m := r.message(ctx)
	select {
	case s.out <- m:
	case <-s.running.Done():
		return s.running.Err()
	case <-ctx.Done(): // the connection is lost
		return ctx.Err()
	}
	select {
	case <-m.Acked():
	case <-m.Nacked():
	case <-s.over:
	}
	select { // a message that was settled just before the end counts
	case <-m.Acked():
		return nil
	case <-m.Nacked():
		return r.nacked(m)
	default:
		return s.running.Err()
	}
}
