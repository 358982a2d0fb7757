// Package laddertest tests handlers and publishing code without a broker, on a virtual clock. A
// week of retries takes milliseconds, and a test can check the exact time of each delivery.
//
// [Run] runs a test in a bubble of testing/synctest. There, time.Now, time.Sleep, timers and
// context deadlines are virtual, in your code as in the library. The [Broker] stands in for
// RabbitMQ. Everything else is production code: the validation, headers and encoding of a
// [ladder.Publisher], and the timeout, panic, retry and failure handling of a [ladder.Consumer].
// Deliveries look like those of RabbitMQ, including the x-death header and the types of headers.
//
//	func TestReminder(t *testing.T) {
//		l, err := ladder.New(ladder.Config{})
//		if err != nil {
//			t.Fatal(err)
//		}
//		laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
//			mailer := &fakeMailer{failures: 2}
//			b.Consume(ladder.ConsumerConfig{
//				Queue:        "reminders",
//				Destinations: []string{"reminder.due"},
//				Retry:        ladder.FixedSteps{time.Minute, time.Hour},
//			}, newReminderHandler(mailer))
//
//			start := time.Now()
//			err := b.Publisher().PublishDelayed(t.Context(), "reminder.due", 7*24*time.Hour, amqp.Publishing{Body: []byte("dentist")})
//			if err != nil {
//				t.Fatal(err)
//			}
//			b.Drain()
//
//			// The mailer failed twice, so the mail was sent after a week, a minute and an hour.
//			if want := start.Add(7*24*time.Hour + time.Minute + time.Hour); !mailer.sentAt.Equal(want) {
//				t.Errorf("sent at %v, want %v", mailer.sentAt, want)
//			}
//			if failed := b.Failed("reminders"); len(failed) > 0 {
//				t.Errorf("failed: %v", failed[0].Failure)
//			}
//		})
//	}
//
// # Time and order
//
// The broker delivers messages only when told to. [Broker.Drain] delivers until no message is
// waiting, and [Broker.Advance] delivers the messages that fall due within a given duration.
// Messages arrive in the order of their due times, and in publishing order if those times are
// equal. A real RabbitMQ promises no such order.
//
// Handlers are called one at a time in the goroutine of the test, whatever
// ConsumerConfig.Concurrency says. Therefore t.FailNow works in a handler, and so do the require
// functions of testify. A handler that sleeps moves the clock. Messages that fall due during the
// sleep are delivered late, which Delivery.Lateness shows.
//
// Delays are rounded up to whole units of the ladder, as in the levels. That is the latest that a
// message can be, because holding queues do not round. Broker and network take no time. Jitter in a
// retry policy stays random: set ExponentialBackoff.Jitter to -1 to test for exact times. The
// messages of a held-back customer key (ConsumerConfig.Key) always wait for a random time; see
// [Broker.Consume].
//
// # Timers
//
// Package [github.com/rabbitladder/ladder/timer/timertest] adds the timers and schedules of package
// timer to a Broker, without PostgreSQL.
//
// # Limits
//
// There are no connections, so only the Logger and Observer of a [ladder.Connection] are used. The
// Broker never refuses, blocks or loses a message. The only failure that it simulates is a lost
// acknowledgement; see [Broker.LoseAcks]. You need a real broker to test the declaration of the
// topology, or code that uses package ops.
//
// The rules of testing/synctest apply. Goroutines started by the code under test must end before
// the test does. The function passed to Run cannot call t.Run or t.Parallel: call t.Parallel before
// Run. A goroutine that waits for the network stops the clock, so a test with httptest.NewServer
// hangs. Use httptest.NewTestServer and its Client, which need no network.
package laddertest
