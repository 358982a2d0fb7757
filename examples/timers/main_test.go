package main

import (
	"context"
	"log"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/timer"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

func TestRun(t *testing.T) { //nolint:paralleltest // it redirects the log
	logged := brokertest.Logged(t)
	log.SetFlags(0)
	want := []string{"reminder for cleo: 1 mail\n", "reminder for ben: 1 mail\n"}
	var pool *pgxpool.Pool
	var timers *timer.Timers
	var reminders []string
	for _, lead := range []time.Duration{400 * time.Millisecond, 30 * time.Second} {
		pool, timers, reminders = remind(t, logged, lead)
		if slices.Equal(want, reminders) {
			break
		}
		// A busy machine can begin when both are due.
	}
	require.Equal(t, want, reminders)

	// Messages that were on their way when the trial changed, or that are delivered twice.
	s := &service{pool, timers}
	receive := func(id string) {
		t.Helper()
		message := amqp.Delivery{MessageId: id, Body: []byte("dora")}
		require.NoError(t, s.remind(t.Context(), &ladder.Delivery{Delivery: message, Queue: "mailer"}))
	}
	mails := func() (count int) {
		t.Helper()
		require.NoError(t, pool.QueryRow(t.Context(), `SELECT mails FROM trials WHERE customer = 'dora'`).Scan(&count))
		return count
	}
	require.NoError(t, s.setEnd(t.Context(), "dora", time.Now().Add(time.Hour)))
	receive("before she got more time")
	require.Zero(t, mails())
	require.NoError(t, s.setEnd(t.Context(), "dora", time.Now().Add(notice)))
	receive("twice")
	receive("twice")
	require.Equal(t, 1, mails())
	require.NoError(t, s.buy(t.Context(), "dora"))
	receive("before she bought") // there is no trial to count a mail for
}

// remind runs the program on servers of its own until it has sent both reminders. The first is due
// after lead.
func remind(t *testing.T, logged brokertest.Log, lead time.Duration) (pool *pgxpool.Pool, timers *timer.Timers, reminders []string) {
	t.Helper()
	database := postgrestest.Private(t).URL()
	pool, err := pgxpool.New(t.Context(), database)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	rabbit := brokertest.VHost(t)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- run(ctx, rabbit, database, notice+lead) }()
	reminders = append(reminders, logged.WaitFor(t, ""))
	timers, err = timer.New(timer.Config{})
	require.NoError(t, err)
	entries, err := timers.List(t.Context(), pool, "trial.reminder", timer.ListOptions{})
	require.NoError(t, err)
	for _, entry := range entries { // Cleo's can still be there until it is confirmed
		require.NotEqual(t, "ann", entry.Key)
	}
	reminders = append(reminders, logged.WaitFor(t, ""))
	stop()
	require.NoError(t, <-ended)
	require.Empty(t, logged)
	return pool, timers, reminders
}
