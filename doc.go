// Package ladder delivers RabbitMQ messages after any delay, and retries messages whose handler
// fails. It needs RabbitMQ 3.10 or later, and no plugin.
//
// # First steps
//
// Most services need only these ten names:
//
//   - [New] returns the ladder, and a [Connection] says where the broker is.
//   - [NewPublisher] returns a publisher, and [Publisher.PublishDelayed] sends a message.
//   - [NewConsumer] returns a consumer, which calls a [Handler] for each [Delivery] of a queue.
//   - A handler returns [Permanent] if a retry cannot help, and [Unavailable] during an outage.
//   - [Run] starts and stops the publishers, consumers and web servers of a service together.
//
// This code sends a message with a delay of five seconds, and handles it:
//
//	l, err := ladder.New(ladder.Config{}) // delays up to 388 days, in steps of a second
//	rabbit := &ladder.Connection{URLs: []string{"amqp://guest:guest@localhost:5672/"}}
//
//	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
//	err = publisher.PublishDelayed(ctx, "order.reminder", 5*time.Second, message)
//
//	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
//		Connection: rabbit, Queue: "mailer", Destinations: []string{"order.reminder"},
//	})
//	err = consumer.Run(ctx, handler)
//
// The package example is a whole program, which uses [Run] to bind the queue before it sends.
//
// When [Publisher.PublishDelayed] returns nil, the broker has confirmed the message. It is then
// delivered at least once and never early. After an error, [SafeToRetry] reports whether the
// message can be published again without a duplicate.
//
// When a [Handler] returns nil, the message is acknowledged. After an error the message comes back
// to the same queue as the [RetryPolicy] says, and after the last attempt it goes to a failed
// queue. [RetryAfter] chooses the delay for one message, and [ConsumerConfig] has a rate limit and
// a maximum age. With Config.Journal, operators can list the pending retries.
//
// If no queue is bound to its destination, a due message goes to a parking queue. So bind
// destinations, or start their consumers, before the first message is due.
//
// With PublisherConfig.Exchange, a due message goes to an exchange of yours instead, with its own
// routing key. That exchange drops the message if no binding matches, as after a direct publish.
//
// # How a message waits
//
// A ladder has one queue, or level, for each power of two: queue k keeps a message for 2^k units.
// The delay is written in binary at the front of the routing key, and RabbitMQ passes the message
// through the queues whose bit is 1. With six levels, the key for a delay of 42 seconds and the
// destination email.delivery is
//
//	1.0.1.0.1.0.email.delivery
//	32 + 8 + 2
//
// From the last of these queues the message goes to the delivery exchange, which the queues of
// consumers are bound to. The number of queues depends on the levels alone, not on the number of
// messages or delays. Policies with a message TTL, an expiry or a length limit must not match the
// ladder's queues. Such policies can make messages early, delete them, or make publishes fail.
//
// # Words
//
//   - The unit is the resolution of the levels, one second by default. They round delays up to it.
//   - A level is a queue for one power of two, and the exchange in front of it.
//   - A hop is the wait in one queue.
//   - The horizon is the longest delay. A longer one is a [*DelayTooLongError].
//   - A destination is what a message is published to and what queues are bound to.
//   - Lateness is the time from when a message was due until it was received.
//
// # More
//
// A [Mux] has a handler for each destination. Programs with their own consuming loop use
// [Publisher.Ping], [Ladder.Bind] and [Ladder.ParseDelivery], as docs/own-loop.md shows.
// [NServiceBusV2] and [Celery] return the ladders that NServiceBus and Celery use, so that Go
// programs can share them.
//
// Package ladderhttp calls an HTTP API from a handler, package laddertest runs handlers without a
// broker, and package ops inspects and repairs a ladder. The module timer has messages that can be
// cancelled.
package ladder
