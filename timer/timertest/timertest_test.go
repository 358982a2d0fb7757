//nolint:thelper,contextcheck // they are tests, and the site has their context
package timertest_test

import (
	"context"
	"errors"
	"log/slog"
	"strconv"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
	"github.com/rabbitladder/ladder/timer/timertest"
)

const day = 24 * time.Hour

var (
	start     = time.Date(2000, time.January, 1, 0, 0, 0, 0, time.UTC)
	errFailed = errors.New("failed")
)

// A site has timers, and a consumer of the destination "mail" that retries after 90 minutes.
type site struct {
	*testing.T
	*laddertest.Broker
	timers  *timer.Timers
	handler ladder.Handler // or nil
	got     []*ladder.Delivery
	at      []time.Duration // since start
}

func run(t *testing.T, f func(s *site)) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		s := &site{T: t, Broker: b, timers: timertest.New(t, b, timer.Config{})}
		b.Consume(ladder.ConsumerConfig{
			Connection: &ladder.Connection{Logger: slog.New(slog.DiscardHandler)},
			Queue:      "mailer", Destinations: []string{"mail"}, Retry: ladder.FixedSteps{90 * time.Minute},
		}, func(ctx context.Context, d *ladder.Delivery) error {
			s.got, s.at = append(s.got, d), append(s.at, time.Since(start))
			if s.handler == nil {
				return nil
			}
			return s.handler(ctx, d)
		})
		f(s)
	})
}

// must returns a result, and panics after an error.
func must[T any](result T, err error) T {
	if err != nil {
		panic(err)
	}
	return result
}

func (s *site) schedule(key string, delay time.Duration) timer.Scheduled {
	return must(s.timers.Schedule(s.Context(), nil, timer.Timer{Destination: "mail", Key: key, Delay: delay, Body: []byte(key)}))
}

func (s *site) cancel(key string) timer.Verdict {
	return must(s.timers.Cancel(s.Context(), nil, "mail", key))
}

func (s *site) count() int { return must(s.timers.Count(s.Context(), nil, "mail", "")) }

func (s *site) repeat(r timer.Recurring) {
	r.Destination, r.Body = "mail", []byte(r.Key)
	must(s.timers.Repeat(s.Context(), nil, r))
}

func (s *site) bodies() (all []string) {
	for _, d := range s.got {
		all = append(all, string(d.Body))
	}
	return all
}

// spans returns the spans of the runs so far.
func (s *site) spans(layout string) (all []string) {
	for _, d := range s.got {
		if from, until, ok := timer.Span(d); ok {
			all = append(all, from.Format(layout)+" to "+until.Format(layout))
		}
	}
	return all
}

func TestTimersAreMovedAndCancelled(t *testing.T) {
	run(t, func(s *site) {
		require.NoError(s, s.timers.Migrate(s.Context(), nil))
		s.schedule("moved", time.Hour)
		s.schedule("cancelled", time.Hour)
		s.schedule("replaced", time.Hour)
		s.schedule("exact", 1500*time.Microsecond)
		require.Equal(s, timer.Moved, must(s.timers.Move(s.Context(), nil, "mail", "moved", start.Add(day))))
		require.Equal(s, timer.Cancelled, s.cancel("cancelled"))
		require.True(s, s.schedule("replaced", 2*time.Hour).Replaced)

		s.Advance(day - 1)
		require.Equal(s, []string{"exact", "replaced"}, s.bodies())
		s.Advance(1)
		require.Equal(s, []time.Duration{1500 * time.Microsecond, 2 * time.Hour, day}, s.at)
		require.Equal(s, timer.Absent, s.cancel("moved"))
	})
}

func TestMessageIsThatOfTheTimer(t *testing.T) {
	run(t, func(s *site) {
		given := timer.Timer{
			Destination: "mail", Delay: time.Hour, ContentType: "text/plain", Body: []byte("hello"),
			Headers: map[string]string{"tenant": "7", "ladder-attempt": "9"},
		}
		scheduled := must(s.timers.Schedule(s.Context(), nil, given))
		given.Body[0], given.Headers["tenant"] = 'j', "8"
		s.Drain()
		d := s.got[0]
		require.Equal(s, []any{scheduled.Key, "text/plain", "hello", "7", 1}, []any{d.MessageId, d.ContentType, string(d.Body), d.Headers["tenant"], d.Attempt})
		require.WithinDuration(s, scheduled.Due, d.NotBefore, 0)
	})
}

func TestHandlersScheduleAndCancel(t *testing.T) {
	run(t, func(s *site) {
		s.handler = func(_ context.Context, d *ladder.Delivery) error {
			if string(d.Body) == "first" {
				s.schedule("undone", 0)
				require.Equal(s, timer.Cancelled, s.cancel("undone"))
				require.Equal(s, timer.Cancelled, s.cancel("last"))
				s.schedule("at once", 0)
				s.schedule("later", time.Hour)
			}
			return nil
		}
		s.schedule("first", time.Hour)
		s.schedule("last", day)
		s.Drain()
		require.Equal(s, []string{"first", "at once", "later"}, s.bodies())
		require.Equal(s, 2*time.Hour, time.Since(start))
	})
}

// A real relay deletes a timer only after the broker's confirm, when the handler has often started.
func TestHandlerFindsItsOwnTimer(t *testing.T) {
	run(t, func(s *site) {
		s.handler = func(ctx context.Context, d *ladder.Delivery) error {
			own := timer.Entry{Key: "last", MessageID: d.MessageId, Due: start.Add(time.Hour).Local(), Attempts: 1}
			require.Equal(s, []timer.Entry{own}, must(s.timers.List(ctx, nil, "mail", timer.ListOptions{})))
			require.Equal(s, 1, s.count())
			require.Equal(s, timer.TooLate, s.cancel("last"))
			require.Equal(s, timer.TooLate, must(s.timers.Move(ctx, nil, "mail", "last", start.Add(day))))

			next := must(s.timers.Schedule(ctx, nil, timer.Timer{Destination: "mail", Key: "last", Delay: day, IfAbsent: true}))
			require.False(s, next.Kept || next.Replaced)
			require.Equal(s, 2, s.count())
			return nil
		}
		s.schedule("last", time.Hour)
		s.Advance(time.Hour)
		require.Len(s, s.got, 1)
		require.Equal(s, 1, s.count(), "the test finds only the next timer")
		require.Equal(s, timer.Cancelled, s.cancel("last"))
	})
}

func TestSentTimersAreSoonDeleted(t *testing.T) {
	run(t, func(s *site) {
		var counts []int
		s.handler = func(_ context.Context, d *ladder.Delivery) error {
			if string(d.Body) == "slow" {
				time.Sleep(time.Second)
			}
			counts = append(counts, s.count())
			return errFailed
		}
		s.schedule("quick", 0)
		s.schedule("slow", 0)
		s.Drain()
		require.Equal(s, []int{2, 0, 0, 0}, counts, "two attempts each")
	})
}

// Otherwise a handler's result would depend on whether the test has looked at the timers before.
func TestSentTimersEndWithTheDrain(t *testing.T) {
	run(t, func(s *site) {
		s.schedule("sent", time.Hour)
		s.Drain()
		var verdict timer.Verdict
		s.handler = func(context.Context, *ladder.Delivery) error { verdict = s.cancel("sent"); return nil }
		s.Enqueue("mailer", amqp.Publishing{})
		s.Drain()
		require.Equal(s, timer.Absent, verdict)
	})
}

func TestHandlerFindsItsOwnRun(t *testing.T) {
	run(t, func(s *site) {
		var counts []int
		s.handler = func(context.Context, *ladder.Delivery) error { counts = append(counts, s.count()); return nil }
		s.repeat(timer.Recurring{Key: "hourly", Cron: "@hourly"})
		s.Advance(3 * time.Hour)
		require.Equal(s, []int{1, 1, 1}, counts)
		require.Zero(s, s.count())
	})
}

func TestOtherGoroutinesScheduleAndCancel(t *testing.T) {
	run(t, func(s *site) {
		s.schedule("far", day)
		time.AfterFunc(time.Hour, func() { s.schedule("near", time.Minute) })
		time.AfterFunc(2*time.Hour, func() { s.cancel("far") })
		s.Drain()
		require.Equal(s, []time.Duration{61 * time.Minute}, s.at)
		require.Equal(s, 2*time.Hour, time.Since(start))
	})
}

func TestTimesBeforeTheStartOfTheClock(t *testing.T) {
	run(t, func(s *site) {
		at := func(at time.Time) error {
			_, err := s.timers.Schedule(s.Context(), nil, timer.Timer{Destination: "mail", Key: "k:" + at.String(), At: at})
			return err
		}
		require.NoError(s, at(start.Add(time.Hour).In(must(time.LoadLocation("America/New_York")))))
		require.NoError(s, at(start.Add(-time.Minute)))
		require.ErrorIs(s, at(time.Unix(0, 0)), ladder.ErrInvalidMessage)
		must(s.timers.MoveAll(s.Context(), nil, "mail", "k:", -time.Minute))
		s.Drain()
		require.Equal(s, []time.Duration{0, 59 * time.Minute}, s.at)
		require.Equal(s, 2*time.Minute, s.got[0].Lateness)
	})
}

func TestYearInBerlin(t *testing.T) {
	run(t, func(s *site) {
		s.repeat(timer.Recurring{Key: "nightly", Cron: "30 2 * * *", Zone: "Europe/Berlin"})
		s.Advance(366 * day)
		spans := s.spans("Jan 2 15:04 MST")
		require.Len(s, spans, 366)
		require.Subset(s, spans, []string{
			"Mar 25 02:30 CET to Mar 26 03:30 CEST", "Mar 26 03:30 CEST to Mar 27 02:30 CEST",
			"Oct 28 02:30 CEST to Oct 29 02:30 CEST", "Oct 29 02:30 CEST to Oct 30 02:30 CET",
		})
		for i, d := range s.got {
			from, _, _ := timer.Span(d)
			require.Equal(s, from.Sub(start), s.at[i])
		}
	})
}

func TestSleepIsAnOutage(t *testing.T) {
	run(t, func(s *site) {
		s.repeat(timer.Recurring{Key: "all", Cron: "@hourly"})
		s.repeat(timer.Recurring{Key: "some", Cron: "@hourly", SkipLate: 90 * time.Minute})
		s.repeat(timer.Recurring{Key: "none", Cron: "@hourly", SkipLate: time.Minute})
		s.schedule("overdue", 2*time.Hour)
		s.schedule("cancelled", 2*time.Hour)
		time.Sleep(5*time.Hour + 10*time.Minute)
		require.Equal(s, timer.Cancelled, s.cancel("cancelled"))
		s.Advance(0)
		require.Equal(s, []string{"all", "some", "overdue"}, s.bodies())
		require.Equal(s, []string{"01:00 to 06:00", "04:00 to 06:00"}, s.spans("15:04"))
		s.Advance(50 * time.Minute)
		require.Equal(s, []string{"all", "some", "none"}, s.bodies()[3:])
	})
}

func TestSlowHandlerIsNoOutage(t *testing.T) {
	run(t, func(s *site) {
		var superseded []bool
		s.handler = func(_ context.Context, d *ladder.Delivery) error {
			if superseded = append(superseded, timer.Superseded(d)); len(s.got) == 1 {
				time.Sleep(150 * time.Minute)
			}
			return nil
		}
		s.repeat(timer.Recurring{Key: "hourly", Cron: "@hourly", SkipLate: time.Second})
		s.Advance(4 * time.Hour)
		require.Equal(s, []string{"01 to 02", "02 to 03", "03 to 04", "04 to 05"}, s.spans("15"))
		require.Equal(s, []bool{false, true, false, false}, superseded)
	})
}

func TestPauseRunNowAndEnd(t *testing.T) {
	run(t, func(s *site) {
		ctx := s.Context()
		s.repeat(timer.Recurring{Key: "k", Cron: "@hourly"})
		require.True(s, must(s.timers.PauseRepeat(ctx, nil, "mail", "k")))
		s.Advance(150 * time.Minute)
		must(s.timers.RunNow(ctx, nil, "mail", "k"))
		must(s.timers.RunNow(ctx, nil, "mail", "k")) // the same second
		s.Advance(time.Hour)
		s.repeat(timer.Recurring{Key: "k", Cron: "45 * * * *"}) // keeps the pause, and the run that is due
		s.Advance(0)
		require.Len(s, s.got, 1)
		must(s.timers.ResumeRepeat(ctx, nil, "mail", "k"))
		s.Advance(time.Hour)
		require.True(s, must(s.timers.EndRepeat(ctx, nil, "mail", "k")))
		s.Advance(day)
		require.Equal(s, []string{"02:30 to 02:30", "01:00 to 03:45", "03:45 to 04:45"}, s.spans("15:04"))
		for _, d := range s.got {
			require.Equal(s, "k", d.Headers["recurring-key"])
		}
	})
}

func TestDrainEndsBesideSchedules(t *testing.T) {
	t.Parallel()
	for name, onRun := range map[string]func(s *site) error{
		"plain":     func(*site) error { return nil },
		"retries":   func(*site) error { return errFailed },
		"schedules": func(s *site) error { s.schedule("", 5*time.Hour); return nil },
		"postpones": func(s *site) error { s.schedule("watchdog", 2*time.Hour); return nil },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(s *site) {
				s.handler = func(_ context.Context, d *ladder.Delivery) error {
					if string(d.Body) == "hourly" {
						return onRun(s)
					}
					return nil
				}
				s.repeat(timer.Recurring{Key: "hourly", Cron: "@hourly"})
				s.Drain()
				require.Zero(s, time.Since(start))
				s.schedule("watchdog", 2*time.Hour)
				s.schedule("last", day)
				s.Drain()
				require.Equal(s, day, time.Since(start))
				require.Contains(s, s.bodies(), "last")
				require.Contains(s, s.spans("2 15"), "2 00 to 2 01")
			})
		})
	}
}

func TestDrainEndsIfRunsTakeTooLong(t *testing.T) {
	run(t, func(s *site) {
		s.handler = func(context.Context, *ladder.Delivery) error { time.Sleep(2 * time.Hour); return nil }
		s.repeat(timer.Recurring{Key: "hourly", Cron: "@hourly"})
		s.schedule("last", 3*time.Hour)
		s.Drain()
		require.Contains(s, s.bodies(), "last")
	})
}

// TestDrainEndsBesideAGate has runs that wait for their consumer. Drain delivers those that are
// ahead of its timer in the queue, and leaves the later ones to the next call.
func TestDrainEndsBesideAGate(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		rate   ladder.Rate
		outage time.Duration
		end    time.Duration // of the first Drain
	}{
		"faster than the schedule": {rate: ladder.Rate{Messages: 2, Per: time.Hour}, end: 10*time.Hour + 30*time.Minute},
		"slower than the schedule": {rate: ladder.Rate{Messages: 1, Per: 3 * time.Hour}, end: 31 * time.Hour},
		"holds back":               {outage: 20 * time.Hour, end: 20 * time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(s *site) {
				var handled []string
				s.Consume(ladder.ConsumerConfig{
					Connection: &ladder.Connection{Logger: slog.New(slog.DiscardHandler)},
					Queue:      "reports", Destinations: []string{"report"}, RateLimit: test.rate,
					Retry: ladder.ExponentialBackoff{Jitter: -1, MaxAttempts: -1},
				}, func(_ context.Context, d *ladder.Delivery) error {
					if time.Since(start) < test.outage {
						return ladder.Unavailable(errFailed)
					}
					handled = append(handled, string(d.Body))
					return nil
				})
				must(s.timers.Repeat(s.Context(), nil, timer.Recurring{Destination: "report", Key: "hourly", Cron: "@hourly", Body: []byte("run")}))
				must(s.timers.Schedule(s.Context(), nil, timer.Timer{Destination: "report", Delay: 10*time.Hour + time.Minute, Body: []byte("last")}))
				s.Drain()
				require.Contains(s, handled, "last")
				require.InDelta(s, test.end, time.Since(start), float64(30*time.Second)) // the pause between probes

				due := int(time.Since(start) / time.Hour)
				s.Drain()
				require.Len(s, handled, due+1)
				require.Empty(s, s.Failed("reports"))
			})
		})
	}
}

func TestDrainWaitsForRetriesOfRunsThatAreDue(t *testing.T) {
	run(t, func(s *site) {
		s.handler = func(context.Context, *ladder.Delivery) error { return errFailed }
		s.repeat(timer.Recurring{Key: "daily", Cron: "@daily"})
		time.Sleep(day)
		s.Drain()
		require.Len(s, s.Failed("mailer"), 1)
	})
}

func TestFirstTime(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		end  func(s *site) error // of the first attempt
		want []bool
	}{
		"error":    {func(*site) error { return errFailed }, []bool{true, true}},
		"panic":    {func(*site) error { panic(errFailed) }, []bool{true, true}},
		"lost ack": {func(s *site) error { s.LoseAcks(1); return nil }, []bool{true, false}},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(s *site) {
				var got []bool
				s.handler = func(ctx context.Context, d *ladder.Delivery) error {
					if got = append(got, must(s.timers.FirstTime(ctx, nil, d.Queue, d.MessageId))); len(got) == 1 {
						return test.end(s)
					}
					return nil
				}
				id := s.schedule("k", 0).MessageID
				s.Drain()
				require.Equal(s, test.want, got)
				require.False(s, must(s.timers.FirstTime(s.Context(), nil, "mailer", id)))
				require.True(s, must(s.timers.FirstTime(s.Context(), nil, "other", id)))
				s.Advance(31 * day)
				require.True(s, must(s.timers.FirstTime(s.Context(), nil, "mailer", id)))
			})
		})
	}
}

func TestFirstTimeIsUndoneAfterANack(t *testing.T) {
	run(t, func(s *site) {
		s.handler = func(ctx context.Context, d *ladder.Delivery) error {
			require.True(s, must(s.timers.FirstTime(ctx, nil, d.Queue, d.MessageId)))
			return d.Nack(false, true)
		}
		id := s.schedule("k", 0).MessageID
		s.Drain()
		require.True(s, must(s.timers.FirstTime(s.Context(), nil, "mailer", id)))
	})
}

func TestUnsendable(t *testing.T) {
	run(t, func(s *site) {
		s.timers = timertest.NewWith(s.T, s.Broker, timer.Config{}, ladder.PublisherConfig{MaxMessageBytes: 5})
		s.schedule("too large", time.Hour)
		s.schedule("small", time.Hour)
		s.Drain()
		require.Equal(s, []string{"small"}, s.bodies())
		entries := must(s.timers.List(s.Context(), nil, "mail", timer.ListOptions{Unsendable: true}))
		require.Len(s, entries, 1)
		require.Contains(s, entries[0].Error, "MaxMessageBytes is 5")
		require.Equal(s, 1, must(s.timers.Resend(s.Context(), nil, "mail", "")))
		s.Drain()
		require.Equal(s, timer.Cancelled, s.cancel("too large"))
		require.Equal(s, timer.Absent, s.cancel("too large"))
	})
}

func TestErrors(t *testing.T) {
	run(t, func(s *site) {
		_, err := s.timers.NewRelay(nil, s.Publisher(), timer.RelayConfig{})
		require.ErrorIs(s, err, ladder.ErrInvalidConfig)
		require.ErrorContains(s, err, "timertest")
		_, err = s.timers.Repeat(s.Context(), nil, timer.Recurring{Destination: "mail", Key: "k", Cron: "often"})
		require.ErrorIs(s, err, timer.ErrInvalidSchedule)
		ended, cancel := context.WithCancel(s.Context())
		cancel()
		_, err = s.timers.Schedule(ended, nil, timer.Timer{Destination: "mail"})
		require.ErrorIs(s, err, context.Canceled)
		require.Empty(s, must(s.timers.Destinations(s.Context(), nil)))
	})
}

func TestManyTimersAndSchedules(t *testing.T) {
	run(t, func(s *site) {
		const n = 2000
		for i := range n {
			key := strconv.Itoa(i) + ":"
			s.repeat(timer.Recurring{Key: key, Cron: "@daily"})
			s.schedule(key+"kept", day-time.Duration(i)*time.Second)
			s.schedule(key+"cancelled:1", time.Hour)
			require.Equal(s, 1, must(s.timers.CancelAll(s.Context(), nil, "mail", key+"cancelled:")).Changed)
		}
		s.Drain()
		require.Len(s, s.got, 2*n)
		require.IsNonDecreasing(s, s.at)
	})
}
