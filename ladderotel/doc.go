// Package ladderotel exports metrics and traces of a ladder to OpenTelemetry. The traces link each
// attempt to handle a message to the span that published the message.
//
// Set an [Observer] as Connection.Observer, and wrap the consumer's handler with
// [Observer.Middleware]. All connections of a ladder can share one Observer.
//
//	telemetry, err := ladderotel.New(l, ladderotel.Config{})
//	...
//	rabbit := &ladder.Connection{URLs: urls, Observer: telemetry}
//	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
//	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: rabbit, Queue: "email"})
//	err = consumer.Run(ctx, telemetry.Middleware(handler))
//
// The same Observer can be set as RelayConfig.Observer in package timer, whose relays send due
// timers from a database. If one program has relays for several database schemas, each relay needs
// its own Observer, with different [Config].Attributes.
//
// [RegisterInspection] exports the state of the ladder on the broker: how many messages wait in
// each level (delay queue), and which problems package ops finds.
//
// docs/reference/metrics.md in the repository has the names of these metrics in Prometheus. See
// docs/observability.md for alerts and a dashboard, and examples/observability for a complete
// program.
//
// # Metrics
//
// Names and attributes follow version 1.44 of OpenTelemetry's semantic conventions for messaging
// where possible. All metrics have the attributes messaging.system ("rabbitmq") and ladder (the
// ladder's String, such as "ladder.25x1s"). The number of series is bounded: no attribute has a
// destination, a routing key, a message id or a duration. Only ladder.key has a ConsumerConfig.Key.
//
//	messaging.client.sent.messages      counter      publishes; ladder.level, ladder.held, error.type
//	messaging.client.operation.duration histogram, s from the call of a publish to its outcome; error.type
//	ladder.publish.hops                 histogram    queues on the way of a confirmed message
//	ladder.publish.resent               counter      attempts beyond the first of each publish
//	messaging.client.consumed.messages  counter      received messages; queue, ladder.outcome, ladder.postponed, error.type
//	messaging.process.duration          histogram, s duration of handlers; queue, error.type
//	ladder.lateness                     histogram, s from when a message was due to its first attempt; queue
//	ladder.holding_back                 up-down      consumers that wait for an unavailable dependency; queue
//	ladder.held_keys                    up-down      customer keys that consumers hold back; queue
//	ladder.limited_keys                 gauge        customer keys at their ConsumerConfig.KeyLimit; queue
//	ladder.limited_messages             gauge        messages of those keys that wait in the ladder; queue
//	ladder.limited_key.messages         gauge        the same, for each consumer's 20 largest keys; queue, ladder.key
//	ladder.journal.dropped              counter      records not written to the journal; see [ladder.JournalObserver]
//	ladder.connections                  up-down      connections that are up
//	ladder.connection.losses            counter      connections that were lost
//	ladder.blocked                      up-down      connections that the broker blocks
//	ladder.timers.sent                  counter      timers whose message the broker has confirmed
//	ladder.timers.lateness              histogram, s from when a timer was due until it was confirmed
//	ladder.timers.failed                counter      failed attempts to send a timer; error.type
//	ladder.timers.pending               gauge        estimate of the timers waiting in the database
//	ladder.timers.overdue               gauge, s     how late the oldest unsent timer or schedule run is
//	ladder.timers.unsendable            gauge        timers that relays have given up on
//	ladder.timers.paused                gauge        paused schedules that have missed a run
//	ladder.timers.skipped               counter      times that a schedule dropped one or more late runs
//
// In this table, "queue" stands for the attribute messaging.destination.name. ladder.level is the
// first level that a message enters: k for delays from 2^k up to 2^(k+1) units. It is -1 for
// messages that have no delay or were never sent. It is also -1 for messages that wait in a holding
// queue (RabbitMQ 4.4) instead of the levels. Only these messages have ladder.held=true.
//
// The gauges of keys at their limit have series only while messages wait, and while the consumer
// that has deferred them runs; see [ladder.LimitEvent]. A consumer exports at most 20 values of
// ladder.key at a time, but your backend stores each key that has ever been among them. If those
// are too many, or keys must not leave the program, drop ladder.limited_key.messages with a view.
//
// The timers' gauges overdue, unsendable and paused show the highest report of the last 25 seconds,
// so that a healthy relay hides no sick one. ladder.timers.pending shows the latest report.
//
// The error.type of a publish or a timer is "unknown" (the broker may have the message), "invalid",
// "missing" (an exchange or queue), "refused" (access), "unroutable", "nacked", "blocked",
// "not_connected", "closed", "timeout" or "other". The error.type of a handler is "panic",
// "timeout", "unavailable" or "error". Successes and a [ladder.RetryAfter] have no error.type.
// Messages that a consumer sends for another attempt or to the failed queue do not count as
// publishes.
//
// Among the consumed messages, ladder.postponed=true marks the retries that do not use up an
// attempt. Such a retry follows a RetryAfter or a failed probe. A probe is a single message that a
// consumer handles during an outage, to test whether the outage is over. The counter of consumed
// messages has only two values of error.type: "unavailable", and "too_old" for [ladder.ErrTooOld].
// A message that is too old has no duration and no span, because no handler runs for it. The
// exception is an attempt whose retry would miss the message's deadline, which is "too_old" as well.
//
// ladder.lateness leaves out postponed probes. If a first attempt ends in a RetryAfter, the
// message's lateness is recorded again later, measured from the new due time. The wait in the
// ladder for a busy customer key (see ConsumerConfig.Key) is lateness, unless the message has also
// waited for a held-back key or for its key's limit. Slack is not lateness. The span attribute of
// the same name is Delivery.Lateness, which includes slack and leaves out deferrals.
//
// # Traces
//
// Each publish is a span of kind producer. The span's context is sent in the message's headers.
// Each attempt to handle the message is a span of kind consumer, with a link to the publish. The
// attempt starts a new trace, so that no trace stays open during a delay of days. Retries keep the
// headers, so all attempts link to the same publish. OpenTelemetry's samplers ignore links, so
// docs/reference/metrics.md has a sampler that records an attempt whenever its publish is recorded.
//
// In the span of a publish to an exchange of yours, messaging.destination.name is that exchange.
// The routing key is in messaging.rabbitmq.destination.routing_key, unless it is empty.
//
// If the context of a publish has no span, the publish continues any trace that it finds in the
// message's headers. To keep a trace across a timer or the outbox of package timer, inject the
// trace context into the timer's Headers.
package ladderotel
