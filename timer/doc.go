// Package timer keeps messages in PostgreSQL until they are due, and then publishes them to
// RabbitMQ. Waiting messages can be cancelled, moved and listed. You can store a message in the
// same transaction as your own data.
//
// Most programs need only these names:
//
//   - [New] returns the [Timers], and [Timers.Migrate] creates their tables.
//   - [Timers.Schedule] stores a [Timer], through a pool or in your transaction.
//   - [Timers.Cancel] and [Timers.Move] change a timer by its key.
//   - [Timers.Repeat] stores a [Recurring] schedule, with a cron expression and a time zone.
//     The schedule runs until you call [Timers.EndRepeat].
//   - [Timers.NewRelay] returns a [Relay], which publishes the due messages. Nothing is sent unless
//     a program calls [Relay.Run].
//
// A timer without a delay is a transactional outbox: the message is published if and only if the
// transaction commits.
//
// By the database's clock, a timer is never sent early. It is sent at least once, always with the
// same MessageId. Use [Timers.FirstTime] to apply its effect exactly once.
//
// Package [github.com/rabbitladder/ladder/timer/timertest] has Timers for tests, on a virtual clock
// and without servers.
package timer
