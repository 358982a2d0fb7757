package main

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

func TestDeclareInspectAndRemoveAJournal(t *testing.T) {
	t.Parallel()
	flags, _ := at(t)
	do := func(arguments ...string) string {
		t.Helper()
		r := command(t, slices.Concat(flags, arguments)...)
		require.Equal(t, 0, r.code, r.out+r.err)
		return r.out
	}
	do("declare")
	assert.NotContains(t, do("inspect")+do("inspect", "--output", "json")+do("definitions"), "journal")
	assert.Contains(t, do("declare", "--journal", "--user", "shop=mailer"), "\nladder.5x100ms.journal is declared")
	assert.Regexp(t, `\n  journal: batches of notes [0?], kept for 7d, up to 300 MiB`, do("inspect"))
	assert.Contains(t, do("inspect", "--output", "json"), `"stream": "ladder.5x100ms.journal"`)
	assert.Equal(t, "configure  ^$\nwrite      ^$\nread       ^ladder\\.5x100ms\\.journal$\n", do("permissions", "reader"))
	assert.Equal(t, "ladder.5x100ms is removed\nits journal ladder.5x100ms.journal is deleted\n", do("remove", "--force", "--yes"))
	assert.Equal(t, 1, command(t, append(flags, "remove", "--force", "--yes")...).code, "nothing is left")
}

// A retry is noted in the old ladder, moves, and succeeds in the new one.
func TestFaultLongMigrateAJournal(t *testing.T) {
	t.Parallel()
	address, in, migrate := migrating(t)
	brokertest.UseLevels(t, address)
	in("old", "declare", "--journal")
	in("new", "declare", "--consumer", "inbox=email")
	r := migrate()
	require.Equal(t, 0, r.code, r.out+r.err)
	assert.Contains(t, r.out, "new.13x100ms.journal is declared\n")

	// consume starts a consumer, and returns a function that reads its ladder's journal.
	consume := func(name string, handler ladder.Handler) (read func() *ops.Journal, stop func() error) {
		l := fixture.MustLadder(t, ladder.Config{Name: name, Unit: 100 * time.Millisecond, Levels: 13, Journal: true})
		o, err := ops.New(ops.Config{Ladder: l, Connection: fixture.Patient(address)})
		require.NoError(t, err)
		t.Cleanup(o.Close)
		reader := o.JournalReader(time.Time{})
		config := ladder.ConsumerConfig{Connection: fixture.Patient(address), Queue: "inbox", Retry: ladder.FixedSteps{time.Minute}}
		return func() *ops.Journal {
			j, err := reader.Read(t.Context())
			require.NoError(t, err)
			return j
		}, fixture.Start(t, l, config, handler)
	}
	retries := func(j *ops.Journal) []ops.Note { return slices.Collect(j.Retries(ops.Query{})) }
	readOld, stop := consume("old", func(context.Context, *ladder.Delivery) error { return errors.New("busy") })
	ch := channel(t, address)
	require.NoError(t, ch.Publish("", "inbox", false, false, amqp.Publishing{MessageId: "order-17"}))
	eventually(t, func() bool { return len(retries(readOld())) == 1 })
	require.NoError(t, stop())
	waiting := retries(readOld())

	// The old stream has a batch, but the new one cannot take it.
	const stream = "new.13x100ms.journal"
	require.NoError(t, ch.ExchangeDelete(stream, false, false))
	require.NoError(t, ch.ExchangeDeclare(stream, "fanout", true, false, true, false, nil))
	r = migrate("--switched", "--yes")
	require.NotEqual(t, 0, r.code, r.out+r.err)
	assert.Equal(t, "moved 1, kept 0\n", r.out)
	assert.Contains(t, r.err, "old.13x100ms stays with its journal, because the notes were not copied.")
	assert.Equal(t, waiting, retries(readOld()))
	require.NoError(t, ch.ExchangeDelete(stream, false, false))

	r = migrate("--switched", "--yes")
	require.Equal(t, 0, r.code, r.out+r.err)
	assert.Contains(t, r.err, "The notes of old.13x100ms.journal are copied into "+stream)
	assert.Contains(t, r.out, "its journal old.13x100ms.journal is deleted\n")
	listed := make(chan struct{})
	readNew, _ := consume("new", func(ctx context.Context, _ *ladder.Delivery) error {
		select {
		case <-listed:
		case <-ctx.Done():
		}
		return nil
	})
	assert.Equal(t, waiting, retries(readNew()))
	close(listed)
	require.True(t, testwait.Poll(time.Minute+testwait.Limit, func() bool { return len(slices.Collect(readNew().History(ops.Query{}))) == 2 }))
	assert.Empty(t, retries(readNew()))
	assert.Contains(t, migrate("--switched", "--yes").err, "nothing is left to do")
}
