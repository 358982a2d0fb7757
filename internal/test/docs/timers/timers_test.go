package timers

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
	"github.com/rabbitladder/ladder/timer/timertest"
)

// The code of docs/timers.md and docs/reference/timers.md that is not part of examples/timers.

func runReminders(ctx context.Context, pool *pgxpool.Pool, url string, handle ladder.Handler) error {
	l, err := ladder.New(ladder.Config{})
	if err != nil {
		return err
	}
	rabbit := &ladder.Connection{URLs: []string{url}}
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	if err != nil {
		return err
	}
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection: rabbit, Queue: "mailer", Destinations: []string{"trial.reminder"},
	})
	if err != nil {
		return err
	}

	// docs: begin
	timers, err := timer.New(timer.Config{})
	if err != nil {
		return err
	}
	if err := timers.Migrate(ctx, pool); err != nil { // creates the tables if they are missing
		return err
	}
	relay, err := timers.NewRelay(pool, publisher, timer.RelayConfig{})
	if err != nil {
		return err
	}

	reminder := timer.Timer{Destination: "trial.reminder", Key: "ann", Delay: 72 * time.Hour, Body: []byte("ann")}
	if _, err := timers.Schedule(ctx, pool, reminder); err != nil {
		return err
	}
	return ladder.Run(ctx, publisher, consumer.With(handle), ladder.Task(relay.Run))
	// docs: end
}

// TestSetUp runs the first code of docs/timers.md, and moves its timer to the present.
func TestSetUp(t *testing.T) {
	t.Parallel()
	ctx, stop := context.WithTimeout(t.Context(), 3*testwait.Limit)
	defer stop()
	pool, err := pgxpool.New(ctx, postgrestest.Private(t).URL())
	require.NoError(t, err)
	defer pool.Close()
	timers, err := timer.New(timer.Config{})
	require.NoError(t, err)
	url := brokertest.VHost(t)

	var got string
	ended := make(chan error, 1)
	go func() {
		defer stop()
		ended <- runReminders(ctx, pool, url, func(_ context.Context, d *ladder.Delivery) error {
			got = string(d.Body)
			stop()
			return nil
		})
	}()
	for ctx.Err() == nil { // at first, the tables or the timer are missing
		if verdict, err := timers.Move(ctx, pool, "trial.reminder", "ann", time.Now()); err == nil && verdict == timer.Moved {
			break
		}
		time.Sleep(20 * time.Millisecond)
	}
	require.NoError(t, <-ended)
	require.Equal(t, "ann", got)
}

func TestWhatIsDue(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		timers := timertest.New(t, b, timer.Config{})
		for _, hours := range []time.Duration{1, 30, 50, 200} {
			_, err := timers.Schedule(t.Context(), nil, timer.Timer{Destination: "mail", Delay: hours * time.Hour})
			require.NoError(t, err)
		}
		page, counts, err := nextWeek(t.Context(), timers, nil)
		require.NoError(t, err)
		assert.Len(t, page, 3)
		assert.Equal(t, []int{1, 2}, counts)
	})
}

// nextWeek lists the first timers of the next seven days. It also returns two counts: the timers
// of the next 24 hours, and those of the six days after that.
func nextWeek(ctx context.Context, timers *timer.Timers, db timer.DB) ([]timer.DueEntry, []int, error) {
	now := time.Now()
	week := timer.Filter{Since: now, Until: now.AddDate(0, 0, 7)}
	page, err := timers.ListDue(ctx, db, week, timer.DueOptions{BodyBytes: 200})
	if err != nil {
		return nil, nil, err
	}
	counts, err := timers.CountDue(ctx, db, week, now.Add(24*time.Hour))
	return page, counts, err
}

func TestDigestWithoutServers(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		runs := 0
		count := func(context.Context, *ladder.Delivery) error { runs++; return nil }
		b.Consume(ladder.ConsumerConfig{Queue: "digests", Destinations: []string{"digest"}}, count)

		timers := timertest.New(t, b, timer.Config{})
		daily := timer.Recurring{Destination: "digest", Key: "42", Cron: "@daily"}
		if _, err := timers.Repeat(t.Context(), nil, daily); err != nil {
			t.Fatal(err)
		}

		b.Advance(7 * 24 * time.Hour)   // seven runs
		time.Sleep(14 * 24 * time.Hour) // an outage: the clock moves, but nothing is sent
		b.Advance(0)                    // one run stands for the 14 that were missed
		if runs != 8 {
			t.Errorf("got %d runs, want 8", runs)
		}
	})
}
