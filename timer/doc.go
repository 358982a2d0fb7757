// Package timer keeps messages in PostgreSQL until they are due. Until then they can be cancelled,
// moved and listed, and they commit together with your data. A [Relay] publishes them with ladder.
//
//	timers, err := timer.New(timer.Config{})
//	err = timers.Migrate(ctx, pool)
//	_, err = timers.Schedule(ctx, tx, timer.Timer{
//		Destination: "reminders", Key: "trial-ending:42", Delay: 72 * time.Hour, Body: body})
//	verdict, err := timers.Cancel(ctx, tx, "reminders", "trial-ending:42")
//
// A timer without a delay is a transactional outbox: the message is published if and only if the
// transaction commits.
//
// [Timers.Repeat] sends a message again and again, by a cron expression in a time zone:
//
//	_, err = timers.Repeat(ctx, tx, timer.Recurring{
//		Destination: "digest", Key: "customer-42", Cron: "30 8 * * MON", Zone: "Europe/Berlin"})
//
// By the database's clock, a timer is never sent early. It is sent at least once, always with the
// same MessageId. Use [Timers.FirstTime] to apply its effect exactly once.
//
// Package timertest has Timers for tests, on a virtual clock and without servers.
package timer
