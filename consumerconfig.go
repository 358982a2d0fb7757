package ladder

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/rabbitladder/ladder/internal/entry"
)

// ConsumerConfig configures a [Consumer]. Connection and Queue are required.
type ConsumerConfig struct {
	// Connection is the connection to the broker. Consumers and publishers can share one.
	Connection *Connection

	// Queue is the name of the queue to consume, 1 to 255 bytes. An existing classic or quorum
	// queue is used as it is, and a missing queue is declared. If the queue exists with arguments
	// that differ from QueueArguments, the consumer assumes that another program owns it. If such a
	// queue is deleted, the consumer is unhealthy until that program declares the queue again.
	//
	// All consumers of a queue share its messages, so give each service its own queue.
	Queue string

	// Destinations are the destinations to bind the queue to. Existing bindings are kept. If this
	// list is not empty, the consumer warns once of each other destination whose messages arrive.
	//
	// A permanent queue is bound as by [Ladder.Bind], so that it delays nobody else while it is full
	// or down. So is any queue that has a length limit with reject-publish.
	//
	// A short-lived queue is bound as by [Ladder.BindTemporary], so that its deletion delays nobody
	// else. The last hop of each message is at most once. Short-lived means a classic queue that is
	// auto-delete, is not durable or has an x-expires of at most an hour. Other queues that expire
	// are bound directly.
	Destinations []string

	// Bindings bind the queue to your own exchanges. The consumer makes them before it is ready, and
	// again after a reconnect or if the queue or an exchange was deleted. Existing bindings are kept,
	// so a binding that you remove from this list stays on the broker. Defaults to none.
	Bindings []ExchangeBinding

	// QueueArguments are the arguments of the queue if the consumer declares it. x-queue-type
	// defaults to the type of the ladder's queues. For a quorum queue, x-delivery-limit defaults to
	// 2147483647, because RabbitMQ 4 by default drops a message that was requeued 20 times.
	QueueArguments map[string]any

	// Passive makes the consumer declare and bind nothing. It cannot be combined with Destinations,
	// Bindings or QueueArguments. The ladder, the queue and the failed queue must exist. The queue
	// must be bound to [Ladder.RetryDestination], or its retries end up in the parking queue. Retries
	// use the [Ladder.EntryQueue] if it exists when the consumer connects. The command
	// `ladder declare --consumer` creates the binding and the entry queue. Repeat it if Queue was
	// deleted.
	Passive bool

	// Retry decides whether and when a message is retried after its handler failed. Defaults to
	// ExponentialBackoff{}: ten attempts within about nine minutes.
	Retry RetryPolicy

	// FailedQueue is the name of the queue for messages that have no attempts left or whose error
	// was [Permanent]. Package ops and `ladder failed replay` send them back. An existing queue is
	// used as it is. A missing one is declared as a quorum queue without limits, unless it belongs
	// to another program (see Queue). If the consumed queue is temporary and its name is part of
	// FailedQueue, the failed queue is declared only at the first failure. Defaults to Queue
	// followed by ".failed"; see [FailedQueue] for names over 248 bytes.
	FailedQueue string

	// Concurrency is the maximum number of handlers that run at the same time, 1 to 65535. The
	// limit includes handlers that are still running after a lost connection. Defaults to 10.
	Concurrency int

	// Prefetch is the maximum number of unacknowledged messages that the broker delivers, from
	// Concurrency to 65535. Messages beyond Concurrency wait in the consumer, and the broker's
	// consumer_timeout, 30 minutes by default, runs for them too. If handlers take many minutes,
	// set Prefetch to Concurrency. A failed message that waits to be republished counts towards
	// Prefetch, but not towards Concurrency. The consumer prefetches less during an outage (see
	// [Unavailable]), and under a low RateLimit. Defaults to twice Concurrency. With a Key, it
	// defaults to ten times Concurrency, or less if HandlerTimeout is over a minute.
	//
	// The consumer keeps all these messages in memory, so lower Prefetch if they are large.
	Prefetch int

	// HandlerTimeout limits the time for one message: it ends the handler's context. If the handler
	// then returns an error, the attempt has failed. The consumer logs a handler that still runs ten
	// seconds later, or after five minutes if there is no limit. Defaults to no limit.
	//
	// Keep it below half of the broker's consumer_timeout, so by default below 15 minutes. If a
	// handler exceeds consumer_timeout, the broker takes back all messages of the consumer.
	HandlerTimeout time.Duration

	// RateLimit limits how often handlers start, for all consumers of the queue together. Give all
	// of them the same value. Retries count towards the limit. Time spent waiting does not count
	// towards HandlerTimeout. To count each other, the consumers subscribe to an empty queue that
	// expires by itself. Passive consumers declare that queue too. Defaults to no limit.
	RateLimit Rate

	// MaxAge limits a message's age, counted from Delivery.FirstDue. An older message goes to the
	// failed queue unhandled, with [ErrTooOld]. With a MaxAge, a message's Expiration counts from
	// FirstDue too (see Delivery.Expires). Retry delays are cut short at both limits. A retry's
	// slack counts as age, so it uses at most half of the time that is left after the delay.
	// Defaults to no limit.
	MaxAge time.Duration

	// ShutdownTimeout is how long Run waits for handlers after its context has ended. The handlers'
	// contexts end after four fifths of this time. Closing the connections takes up to five seconds
	// more. Defaults to 20 seconds, so that Run returns within the 30 seconds that Kubernetes gives
	// a pod.
	//
	// If the broker has not confirmed a retry after nine tenths of this time, the message goes back
	// into its queue, and can then arrive twice.
	ShutdownTimeout time.Duration

	// LateAfter is how late a first attempt may begin before the consumer logs "ladder: message is
	// late". The consumer ignores lateness that comes from the ladder's Unit and Slack, from
	// RateLimit, or from waiting out an outage (see [Unavailable]). The wait for a busy Key counts.
	// A negative value turns the log off, for a queue that always has a backlog. Defaults to 30
	// seconds.
	LateAfter time.Duration

	// SigningKey is a random secret of at least 16 bytes, the same for all consumers of the queue.
	// The consumer signs a message's UserId with this key, so that retries and replays keep the
	// UserId even if passwords or tokens change. Defaults to the password in the Connection's first
	// URL. When you set SigningKey, signatures made with that password stay valid.
	SigningKey string

	// Key returns a message's customer key, such as the name of its customer or host, so that one
	// key's trouble does not delay the others. [Unavailable] then holds back only that key. Keys
	// with a backlog are busy, and get equal handler time. If Concurrency is five or more, busy
	// keys normally use at most 90 % of the handlers, and failing keys 50 %. The messages of a
	// held-back or busy key wait in the ladder, where they use no attempts and none of the
	// RateLimit, but lose their order. Set HandlerTimeout too, because the consumer cannot foresee
	// that a call will hang.
	//
	// Key is called for one message at a time, at each delivery, and must not block. A panic is a
	// failed attempt. The empty string is a key like any other. Keys appear in logs, in the
	// journal and in [Failure], so don't use secrets. Defaults to no keys.
	Key func(*Delivery) string

	// KeyLimit returns the rate and the concurrency that a customer key is allowed, for all consumers
	// of the queue together. It needs a Key. Messages beyond the limit wait in the ladder, as those of
	// a busy key do. The wait counts towards MaxAge and a deadline, but not towards LateAfter. The
	// consumers count each other as for RateLimit.
	//
	// KeyLimit is called after each call of Key, and must not block. Its answer may change while the
	// consumer runs, and applies to the messages that arrive from then on. A panic or an invalid
	// answer is a failed attempt. Defaults to no limits.
	KeyLimit func(key string) Limit
}

const minSigningKeyBytes = 16

const rosterTooLong = "needs a queue whose name would have over %d bytes: shorten the ladder's Name"

// defaultShutdownTimeout is for the handlers of consumers and servers. It leaves time to close the
// connections within the 30 seconds that Kubernetes gives a pod.
const defaultShutdownTimeout = 20 * time.Second

func (c ConsumerConfig) withDefaults(l *Ladder) (ConsumerConfig, error) {
	if err := l.check(); err != nil {
		return c, err
	}
	if c.Passive && (len(c.Destinations) > 0 || len(c.Bindings) > 0 || len(c.QueueArguments) > 0) {
		return c, invalidConfig("Passive", true, "a passive consumer declares and binds nothing: Destinations, Bindings and QueueArguments must be empty")
	}
	c.Concurrency = cmp.Or(c.Concurrency, 10)
	if c.Key != nil && c.Prefetch == 0 {
		// Leave room for messages that wait for a busy customer key, but stay far below
		// consumer_timeout.
		perHandler := min(max(10*time.Minute/max(c.HandlerTimeout, 1), 2), 10)
		c.Prefetch = min(int(perHandler)*c.Concurrency, math.MaxUint16)
	}
	c.Prefetch = cmp.Or(c.Prefetch, min(2*c.Concurrency, math.MaxUint16))
	c.FailedQueue = cmp.Or(c.FailedQueue, FailedQueue(c.Queue))
	if c.Retry == nil {
		c.Retry = ExponentialBackoff{}
	}
	c.ShutdownTimeout = cmp.Or(c.ShutdownTimeout, defaultShutdownTimeout)
	c.LateAfter = cmp.Or(c.LateAfter, 30*time.Second)
	c.RateLimit = c.RateLimit.withDefaults()
	if err := checkQueueName("Queue", c.Queue); err != nil {
		return c, err
	}
	if err := checkQueueName("FailedQueue", c.FailedQueue); err != nil {
		return c, err
	}
	if err := c.checkUnits(); err != nil {
		return c, err
	}
	if err := c.RateLimit.validate("RateLimit"); err != nil {
		return c, err
	}
	if policy, ok := c.Retry.(interface{ validate() error }); ok {
		if err := policy.validate(); err != nil {
			return c, err
		}
	}
	rosterFits := len(entry.Of(l.prefix, c.Queue).Roster()) <= maxShortString
	switch {
	case c.FailedQueue == c.Queue:
		return c, invalidConfig("FailedQueue", strconv.Quote(c.FailedQueue), "must not be the same as Queue")
	case c.Concurrency < 1 || c.Concurrency > math.MaxUint16:
		return c, invalidConfig("Concurrency", c.Concurrency, "must be 1 to %d", math.MaxUint16)
	case c.Prefetch < c.Concurrency || c.Prefetch > math.MaxUint16:
		return c, invalidConfig("Prefetch", c.Prefetch, "must be %d to %d, and not less than Concurrency", c.Concurrency, math.MaxUint16)
	case c.HandlerTimeout < 0:
		return c, invalidConfig("HandlerTimeout", c.HandlerTimeout, "must be positive")
	case c.MaxAge < 0:
		return c, invalidConfig("MaxAge", c.MaxAge, "must be positive")
	case c.RateLimit.Messages > 0 && !rosterFits:
		return c, invalidConfig("RateLimit.Messages", c.RateLimit.Messages, rosterTooLong, maxShortString)
	case c.KeyLimit != nil && !rosterFits:
		return c, invalidConfig("KeyLimit", "func", rosterTooLong, maxShortString)
	case c.KeyLimit != nil && c.Key == nil:
		return c, invalidConfig("Key", "nil", "KeyLimit needs a Key; for one limit on the whole queue, let Key return a constant")
	case c.SigningKey != "" && len(c.SigningKey) < minSigningKeyBytes:
		return c, invalidConfig("SigningKey", fmt.Sprintf("of %d bytes", len(c.SigningKey)), "must have at least %d", minSigningKeyBytes)
	case c.ShutdownTimeout < 0:
		return c, invalidConfig("ShutdownTimeout", c.ShutdownTimeout, "must be positive")
	}
	c.Destinations = slices.Clone(c.Destinations)
	for _, destination := range c.Destinations {
		if err := l.checkDestination(destination); err != nil {
			return c, fmt.Errorf("%w: Destinations: %w", ErrInvalidConfig, err)
		}
	}
	arguments, err := queueArguments(l.config.QueueType, c.QueueArguments)
	if err != nil {
		return c, err
	}
	c.QueueArguments = arguments
	c.Bindings, err = l.copyBindings(c.Bindings)
	return c, err
}
