package timer_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/timer"
)

// 20,000 timers are due while relays, the broker and the database are killed. Each message must
// arrive at least once and not early, and have its effect exactly once.
func TestFaultEverythingIsKilled(t *testing.T) {
	t.Parallel()
	const (
		count   = 20_000
		writers = 16
		apart   = 1500 * time.Microsecond
		pause   = 3 * time.Second
	)
	database := postgrestest.Private(t)
	s := newSiteAt(t, database.URL())
	broker := brokertest.Private(t)
	_, err := s.pool.Exec(t.Context(), `CREATE TABLE `+s.schema+`.effects (message_id text NOT NULL)`)
	require.NoError(t, err)

	var mu sync.Mutex
	came := map[string]time.Time{} // when each message first arrived
	consume(t, broker.AMQPURL(), func(ctx context.Context, d *ladder.Delivery) error {
		mu.Lock()
		if came[d.MessageId].IsZero() {
			came[d.MessageId] = time.Now()
		}
		mu.Unlock()
		return pgx.BeginFunc(ctx, s.pool, func(tx pgx.Tx) error {
			first, err := s.timers.FirstTime(ctx, tx, d.Queue, d.MessageId)
			if err != nil || !first {
				return err
			}
			_, err = tx.Exec(ctx, `INSERT INTO `+s.schema+`.effects VALUES ($1)`, d.MessageId)
			return err
		})
	})

	ids := make([]string, count)
	var group sync.WaitGroup
	for w := range writers {
		group.Go(func() {
			for i := w; i < count; i += writers {
				ids[i] = s.schedule(timer.Timer{Destination: "mail", Key: fmt.Sprint(i), Delay: time.Hour}).MessageID
			}
		})
	}
	group.Wait()

	relays := []func(){s.startRelay(broker.AMQPURL()), s.startRelay(broker.AMQPURL())}
	killRelay := func(i int) {
		relays[i]()
		relays[i] = s.startRelay(broker.AMQPURL())
	}
	defer func() {
		for _, kill := range relays {
			kill()
		}
	}()
	begin := s.spread(pause, apart)
	time.Sleep(2 * pause)
	killRelay(0)
	time.Sleep(pause)
	require.NoError(t, database.Kill(t.Context()))
	require.NoError(t, database.Start(t.Context()))
	time.Sleep(pause)
	require.NoError(t, broker.Kill(t.Context()))
	killRelay(1)
	require.NoError(t, broker.Start(t.Context()))
	time.Sleep(pause)
	killRelay(0)
	require.NoError(t, database.Kill(t.Context()))
	require.NoError(t, broker.Kill(t.Context()))
	require.NoError(t, broker.Start(t.Context()))
	require.NoError(t, database.Start(t.Context()))

	// A busy machine takes long for all messages, so only a standstill counts as a loss.
	var effects, messages, left int
	lastProgress := time.Now()
	for messages < count || left > 0 {
		time.Sleep(100 * time.Millisecond)
		before := messages
		err := s.pool.QueryRow(t.Context(), `SELECT count(*), count(DISTINCT message_id), (SELECT count(*) FROM `+s.schema+`.outbox)
			FROM `+s.schema+`.effects`).Scan(&effects, &messages, &left)
		if messages > before {
			lastProgress = time.Now()
		}
		require.Less(t, time.Since(lastProgress), 5*time.Minute,
			"%s%d messages have had an effect, and %d are in the outbox; the query's error: %v", brokertest.LostOrEarly, messages, left, err)
	}
	require.Equal(t, count, effects, "effects of %d messages", messages)
	mu.Lock()
	defer mu.Unlock()
	require.Len(t, came, count)
	for i, id := range ids {
		if due := begin.Add(apart * time.Duration(i)); came[id].Before(due) { // or is missing
			t.Errorf("%smessage %s was due at %v, and came at %v", brokertest.LostOrEarly, id, due, came[id])
		}
	}
}
